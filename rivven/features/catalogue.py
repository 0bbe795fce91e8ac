"""Lists the features of a broker. The composition root starts them, and hands them to their routes."""

from __future__ import annotations

from rivven.app.services import Services
from rivven.features.bridges.start import BridgesFeature
from rivven.features.caches.start import CachesFeature
from rivven.features.data_rules.start import DataRulesFeature
from rivven.features.dead_letters.start import DeadLettersFeature
from rivven.features.erasure.start import ErasureFeature
from rivven.features.registry.start import RegistryFeature
from rivven.features.rest.start import RestFeature
from rivven.features.tenants.start import TenantsFeature
from rivven.features.tiered_storage.start import TieredStorageFeature
from rivven.features.transforms.start import TransformsFeature


class Features:
    """Each feature's entry point. Building one starts nothing: `Broker.start` does that, in order."""

    def __init__(self, s: Services) -> None:
        self.tenants = TenantsFeature(s)
        self.data_rules = DataRulesFeature(s)
        self.registry = RegistryFeature(s, self.data_rules.review_schemas)
        self.tiered_storage = TieredStorageFeature(s)
        self.transforms = TransformsFeature(s)
        self.bridges = BridgesFeature(s, self.data_rules)
        self.dead_letters = DeadLettersFeature(s)
        self.erasure = ErasureFeature(s, lambda: self.tiered_storage.store)
        self.caches = CachesFeature(s, self.data_rules)
        self.rest = RestFeature(s)
