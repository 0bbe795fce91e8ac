"""The Django app, which brings the command `rivven_worker`."""

from django.apps import AppConfig


class RivvenAppConfig(AppConfig):
    name = "rivven_client.django"
    label = "rivven"
