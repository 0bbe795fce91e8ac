"""Stages about the unit: its reload, and what works and what is denied in its sandbox."""

from tests.deployment.real_host.server import CONFIG, LIFECYCLE, section

RULES = """
rules:
  - name: cards
    topics: [cards]
    type: MaskField
    config: {when: write, fields: [card], mask_patterns: {card: "****{last4}"}}
"""


def renew_the_certificate(server):
    served = "openssl s_client -connect broker.example.com:9093 </dev/null | openssl x509 -noout -pubkey"
    key, process = server.as_root(served), server.show("MainPID")
    job = section(LIFECYCLE, "Renew the certificates").replace("in 1 2 3 4", "in 1")
    server.desk.do_job(job.replace("broker-1.", "broker."))
    assert server.as_root(served) != key
    assert server.show("MainPID") == process


def fail_to_reload_an_unreadable_key(server):
    server.as_root("chown root /etc/rivven/tls/server.key")
    server.operator.types("$ sudo systemctl reload rivven  # exits with 1\n")
    assert "chown rivven /etc/rivven/tls/server.key" in server.as_root("journalctl -u rivven -p err")
    server.as_root("chown rivven /etc/rivven/tls/server.key")
    assert server.show("ActiveState") == "active"


def check_what_the_service_may_write(server):
    print(server.as_root("systemd-analyze security --threshold 15 rivven").splitlines()[-1])
    # Only the unit protects these.
    owned = "/usr/owned /boot/owned /etc/owned /opt/rivven/owned /home/owned"
    server.as_root(f"install -d -o rivven {owned}")
    inside = f"nsenter --mount --target {server.show('MainPID')}"
    user = "setpriv --reuid rivven --regid rivven --clear-groups"
    skipped = "-path /proc -prune -o -path /sys -prune"
    search = f"find / -maxdepth 4 {skipped} -o -type d,f -writable -print -prune"
    writable = set(server.machine.attempt(f"{inside} {user} {search}").output.split())
    temporary = {"/tmp", "/var/tmp", "/dev/shm", "/dev/mqueue", "/run/lock"}
    own = {"/etc/rivven", "/var/lib/rivven", "/var/lib/rivven-keys", "/mnt/backup", "/srv/export/backup"}
    assert writable - temporary == own, writable


def run_two_processes(server):
    server.as_root(f"echo 'processes: {{count: 2, port_step: 10}}' >> {CONFIG}")
    server.operator.run("sudo systemctl restart rivven; sudo systemctl reload rivven")


def mask_and_compact_in_both_processes(server):
    operator = server.operator
    settings = "--set cleanup.policy=compact --set segment.ms=1000 --set min.cleanable.dirty.ratio=0.01"
    operator.run(f"""
        echo '{RULES}' > rules.yaml
        rivven topic create cards --partitions 2 --replication-factor 1 {settings}
        rivven rules create -f rules.yaml
        password=$(cat .config/rivven/production.sasl.password)
        sed "/^sasl.username/s/=.*/=admin/; /^sasl.password/d" orders-app.properties > admin.properties
        echo "sasl.password=$password" >> admin.properties
    """)
    kcat = "kcat -q -F ~ops/admin.properties -t cards"
    leaders = server.as_root(f"{kcat} -L")
    assert "leader 1," in leaders and "leader 1001," in leaders, leaders
    for partition in (0, 1):
        produce = f"""echo '{{"card":"4111111111111234"}}' | {kcat} -P -p {partition} -k ada"""
        first = f"{kcat} -C -p {partition} -o beginning -c 1"
        server.wait_until(f"{produce} && [ $({first} -f %o) -gt 0 ]")
        assert server.as_root(first) == '{"card":"****1234"}\n'


def leave_no_process_after_a_crash(server):
    """The unit kills only the main process."""
    processes = server.as_root("pgrep --uid rivven").split()
    assert len(processes) > 3, "a supervisor, two brokers and their workers"
    server.as_root(f"kill -KILL {server.show('MainPID')}")
    server.wait_until(f"! ps --pid {','.join(processes)}")
