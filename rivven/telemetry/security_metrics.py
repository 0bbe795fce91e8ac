"""The security metrics: logins, users, certificates, policies and the audit trail.

Security components call these methods as observers, and each is O(1). They decide nothing and see no
credentials, only the names of mechanisms, sections and outputs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from rivven.telemetry.instruments import Gauge, MetricFamily
from rivven.telemetry.registry import Registry


class SecurityMetrics(Registry):
    """The metrics of logins, TLS, policies and the audit trail, updated on the event loop."""

    def _define_security(self) -> None:
        self._define_logins()
        self._define_users()
        self._define_password_provider()
        self._define_tls()
        self._define_policies()
        self._define_audit()

    def authenticated(self, mechanism: str) -> None:
        """Counts a successful login."""
        self._authenticated.labelled(mechanism).value += 1

    def authentication_failed(self, mechanism: str) -> None:
        """Counts a failed login."""
        self._authentication_failed.labelled(mechanism).value += 1

    def keys_fetched(self, issuer: str, ok: bool) -> None:
        """Count a successful or failed fetch of an identity provider's keys."""
        self._key_fetches.labelled(issuer, "success" if ok else "failure").value += 1

    def policies_loaded(self, count: int, now_ms: int) -> None:
        """Records in the metrics that new authorisation policies have taken effect."""
        self._policies.set(count)
        self._policies_loaded.set(now_ms / 1000)

    def policy_reload_failed(self) -> None:
        """Counts a failed reload of the authorisation policies, after which the earlier ones stay
        in force.
        """
        self._policy_failures.value += 1

    def users_file_reloaded(self, taken: bool) -> None:
        """Records in the metrics that the users file was reloaded, or that its current content was
        refused.
        """
        self._users_file_refused.set(0 if taken else 1)

    def followed_file(self, key: str, *, refused: bool) -> None:
        """Records in the metrics whether the current content of a watched file was applied or refused."""
        self._followed_files.labelled(key).set(1 if refused else 0)

    def watch_passwords(
        self, waiting: Callable[[], float], derivations: Callable[[], float], refused: Callable[[], float]
    ) -> None:
        """Sets the functions that supply the metrics of the waiting, completed and refused password checks of
        PLAIN and Basic.
        """
        self._passwords_waiting.source = waiting
        self._password_derivations.source = derivations
        self._passwords_refused.source = refused

    def watch_password_provider(self, waiting: Callable[[], float]) -> None:
        """Sets the function that counts the logins that wait for the password provider."""
        self._password_provider_waiting.source = waiting

    def watch_unchecked_users(self, unchecked: Callable[[], float]) -> None:
        """Sets the function that counts the users whom the password provider could not look up."""
        self._password_provider_unchecked.source = unchecked

    def password_provider_answered(self, call: str, outcome: str) -> None:
        """Counts a login or a lookup at the password provider."""
        self._password_provider_calls.labelled(call, outcome).value += 1

    def password_provider_cache_hit(self) -> None:
        """Counts a login that needed no call to the password provider."""
        self._password_provider_cache_hits.value += 1

    def shadow_compared(self, outcome: str) -> None:
        """Counts an authorisation decision that was compared with that of the candidate rules in
        `authorization.shadow`.
        """
        self._shadow.labelled(outcome).value += 1

    def shadow_dropped(self) -> None:
        """Count a decision that shadow authorization skipped, because its queue was full."""
        self._shadow_dropped.value += 1

    def tls_section(self, section: str) -> None:
        """Create the reload metrics of a TLS section that is in use, starting at zero."""
        for outcome in ("success", "failure"):
            self._tls_reloads.labelled(section, outcome)
        self.tls_refused(section, False)

    def tls_reloaded(self, section: str, ok: bool) -> None:
        """Count a reload of changed TLS files, which were either applied or refused."""
        self._tls_reloads.labelled(section, "success" if ok else "failure").value += 1

    def tls_handshake(self, listener: str, engine: str) -> None:
        """Count a client's finished TLS handshake, by the TLS library that served it."""
        self._tls_handshakes.labelled(listener, engine).value += 1

    def tls_refused(self, section: str, refused: bool) -> None:
        """Set whether the current TLS files are refused."""
        self._tls_refused.labelled(section).set(1 if refused else 0)

    def watch_expiry(self, kind: str, name: str, days: Callable[[], float], due: Callable[[], float]) -> None:
        """Sets the functions that supply the metrics of what ends under one setting."""
        self._expiry_days.labelled(kind, name).source = days
        self._expiry_due.labelled(kind, name).source = due
        if (by_file := self._days_by_file(kind)) is not None:
            by_file.labelled(name).source = days

    def forget_expiry(self, kind: str, name: str) -> None:
        self._expiry_days.forget(kind, name)
        self._expiry_due.forget(kind, name)
        if (by_file := self._days_by_file(kind)) is not None:
            by_file.forget(name)

    def _days_by_file(self, kind: str) -> MetricFamily[Gauge] | None:
        if kind in ("certificate", "authority"):
            return self._chain_days
        return self._crl_days if kind == "crl" else None

    def watch_audit(
        self,
        lines: Callable[[], float],
        dropped: Callable[[], float],
        backlog: Callable[[], float],
        sinks: Mapping[str, tuple[Callable[[], float], Callable[[], float], Callable[[], float]]],
    ) -> None:
        """Sets the functions that supply the audit metrics: the totals, and each output's failures, missed
        lines and health.
        """
        self._audit_lines.source, self._audit_dropped.source = lines, dropped
        self._audit_backlog.source = backlog
        for name, (failures, missed, healthy) in sinks.items():
            self._audit_failures.labelled(name).source = failures
            self._audit_missed.labelled(name).source = missed
            self._audit_healthy.labelled(name).source = healthy

    def watch_audit_space(
        self,
        stored: Callable[[], float],
        bound: Callable[[], float],
        warning: Callable[[], float],
        coarse: Callable[[], float],
    ) -> None:
        """Sets the functions that supply the metrics of the audit files' size, their size limit, the warning
        about disk space, and events that were only counted because of a flood.
        """
        self._audit_bytes.source = stored
        self._audit_bound.source = bound
        self._audit_space_low.source = warning
        self._audit_coarse.source = coarse

    def watch_audit_shares(self, fullest: Callable[[], float]) -> None:
        self._audit_share.source = fullest

    # --- definitions ----------------------------------------------------------------------------------------

    def _define_logins(self) -> None:
        self._authenticated = self._counter(
            "rivven_authentications_total", "Successful authentications.", ("mechanism",)
        )
        self._authentication_failed = self._counter(
            "rivven_authentication_failures_total", "Failed authentications.", ("mechanism",)
        )
        self._key_fetches = self._counter(
            "rivven_oidc_key_fetches_total",
            "Fetches of identity providers' keys; after failures the last good keys stay in use.",
            ("issuer", "outcome"),
        )

    def _define_users(self) -> None:
        self._users_file_refused = self._gauge(
            "rivven_users_file_refused",
            "1 while the users file on disk is rejected and an older one stays in use.",
        ).labelled()
        self._followed_files = self._gauge(
            "rivven_followed_file_refused",
            "1 while the file that a setting names is rejected and its last valid content stays in use.",
            ("setting",),
        )
        self._passwords_waiting = self._gauge(
            "rivven_passwords_waiting", "Passwords of PLAIN and Basic that wait to be checked."
        ).labelled()
        self._password_derivations = self._read_counter(
            "rivven_password_derivations_total", "Key derivations for passwords of PLAIN and Basic."
        )
        self._passwords_refused = self._read_counter(
            "rivven_passwords_refused_total", "Passwords rejected because too many were waiting."
        )

    def _define_password_provider(self) -> None:
        self._password_provider_calls = self._counter(
            "rivven_password_provider_calls_total",
            "Logins and lookups at the password provider: accepted, refused or unavailable.",
            ("call", "outcome"),
        )
        self._password_provider_cache_hits = self._counter(
            "rivven_password_provider_cache_hits_total",
            "Logins whose password the provider had just accepted.",
        ).labelled()
        self._password_provider_waiting = self._read_gauge(
            "rivven_password_provider_waiting", "Distinct logins that wait for the password provider."
        )
        self._password_provider_unchecked = self._read_gauge(
            "rivven_password_provider_unchecked_users",
            "Users whom the password provider could not look up in the last round; they keep their access.",
        )

    def _define_tls(self) -> None:
        self._tls_reloads = self._counter(
            "rivven_tls_reloads_total",
            "Changed certificates, keys, CAs and CRLs: loaded, or rejected.",
            ("section", "outcome"),
        )
        self._tls_handshakes = self._counter(
            "rivven_tls_handshakes_total",
            "Finished handshakes of Kafka clients, by the engine that serves them: rustls or ssl.",
            ("listener", "engine"),
        )
        self._tls_refused = self._gauge(
            "rivven_tls_refused",
            "1 while TLS files on disk are rejected and older ones stay in use.",
            ("section",),
        )
        self._chain_days = self._gauge(
            "rivven_tls_expiry_days",
            "Days until the first certificate of a file in use expires; negative once it has expired.",
            ("file",),
        )
        self._crl_days = self._gauge(
            "rivven_tls_crl_days", "Days until the first CRL of a file expires.", ("file",)
        )
        self._expiry_days = self._gauge(
            "rivven_expiry_days",
            "Days until the first certificate, CRL, token or key of a setting expires; negative once it has "
            "expired.",
            ("kind", "name"),
        )
        self._expiry_due = self._gauge(
            "rivven_expiry_due",
            "Certificates, CRLs, tokens and keys that expire soon for their kind, or have expired.",
            ("kind", "name"),
        )

    def _define_policies(self) -> None:
        self._policies = self._gauge("rivven_policies", "Active Cedar policies.").labelled()
        self._policies_loaded = self._gauge(
            "rivven_policy_last_success_timestamp_seconds", "When policies were last loaded; 0: never."
        ).labelled()
        self._policy_failures = self._counter(
            "rivven_policy_reload_failures_total", "Changed policies that were rejected."
        ).labelled()
        self._shadow = self._counter(
            "rivven_shadow_decisions_total",
            "Decisions compared with the candidate's: same, would_deny, would_allow, outdated.",
            ("outcome",),
        )
        self._shadow_dropped = self._counter(
            "rivven_shadow_dropped_total", "Decisions not compared with the candidate's; too many waited."
        ).labelled()

    def _define_audit(self) -> None:
        self._audit_lines = self._sampled_counter(
            "rivven_audit_lines_total", "Lines of the audit trail."
        ).labelled()
        self._audit_dropped = self._sampled_counter(
            "rivven_audit_dropped_total", "Audit events counted instead of recorded."
        ).labelled()
        self._audit_backlog = self._gauge(
            "rivven_audit_backlog", "Audit events that a required output has not accepted yet."
        ).labelled()
        self._audit_bytes = self._gauge("rivven_audit_bytes", "Size of the audit files.").labelled()
        self._audit_bound = self._gauge(
            "rivven_audit_limit_bytes", "Limit on the size of the audit files; 0 without one."
        ).labelled()
        self._audit_space_low = self._gauge(
            "rivven_audit_space_low",
            "1 if the audit files would fill their volume within 90 days, or take a quarter of the data "
            "volume without a limit.",
        ).labelled()
        self._audit_share = self._gauge(
            "rivven_audit_share_used_ratio",
            "Largest part of its share of an audit trail that a user's changes take. At 1 they are refused.",
        ).labelled()
        self._audit_coarse = self._sampled_counter(
            "rivven_audit_coarse_total", "Audit events of a flood that were counted by the hour."
        ).labelled()
        self._audit_failures = self._sampled_counter(
            "rivven_audit_output_failures_total", "Failed attempts to write to an audit output.", ("output",)
        )
        self._audit_missed = self._sampled_counter(
            "rivven_audit_output_missed_total", "Lines an audit output did not get.", ("output",)
        )
        self._audit_healthy = self._gauge(
            "rivven_audit_output_healthy", "Whether an audit output accepted the last lines.", ("output",)
        )
