"""Stages with three nodes. The new hosts are containers, each with its own systemd, sshd and users."""

import re

from tests.deployment.real_host.server import LIFECYCLE, section

S3 = "127.0.0.1:7000"
S3_USER, S3_SECRET = "writer", "secret-of-a-test"
ETC_OF_ALL = "/etc/rivven /var/lib/machines/*/etc/rivven"

# The hosts share the server's programs. Plain HTTP is accepted only on loopback, so each gets S3 there.
_START_HOST = f"""
host=broker-$number root=/var/lib/machines/broker-$number
umask 022
cp -a /new-host $root
cp -a /bin /sbin /lib /lib64 $root
mkdir -p $root/var/lib $root/var/log
echo $host > $root/etc/hostname
systemd-id128 new > $root/etc/machine-id
systemctl --root $root mask nfs-server nfs-client.target rpcbind.service rpcbind.socket
mount --mkdir --bind --read-only /usr $root/usr
ip netns add $host
ip link add $host up master hosts type veth peer name eth0 netns $host
ip -n $host address add 192.0.2.$number/24 dev eth0
ip -n $host link set eth0 up
ip -n $host link set lo up
systemd-run --unit s3-$host --socket-property ListenStream={S3} \\
    --socket-property NetworkNamespacePath=/run/netns/$host /lib/systemd/systemd-socket-proxyd {S3}
systemd-run --unit $host -p Type=notify -p Delegate=yes systemd-nspawn --keep-unit --boot \\
    --notify-ready=yes --directory $root --bind-ro /opt --network-namespace-path /run/netns/$host
"""


def start_two_hosts(server):
    for number in (2, 3):
        server.as_root(f"number={number}\n{_START_HOST}")
        server.wait_until(f"runuser -u ops ssh broker-{number}.example.com true")


def start_s3(server):
    settings = (
        f"ROOT_USER={S3_USER} ROOT_PASSWORD={S3_SECRET} SITE_REGION=eu-central-1 UPDATE=off BROWSER=off"
    )
    variables = " ".join(f"-E MINIO_{setting}" for setting in settings.split())
    server.as_root(
        f"mkdir -p /srv/s3/logs; systemd-run --uid 0 {variables} minio server /srv/s3 --address {S3}"
    )
    server.wait_until(f"curl -fsS http://{S3}/minio/health/cluster")
    credentials = f"[default]\naws_access_key_id = {S3_USER}\naws_secret_access_key = {S3_SECRET}"
    server.desk.run(f"umask 077; echo '{credentials}' > s3-credentials")


def grow_to_three_nodes(server):
    job = section(LIFECYCLE, "Grow from one node").replace("Wrote", "sudo: a password is required\nWrote", 1)
    job = job.replace("6.7KiB", "...")  # A few bytes are shown without a unit.
    server.desk.do_job(re.sub(r"--backup 's3:[^']+", rf"\g<0>&endpoint=http://{S3}", job))
    server.produce("three nodes")


def rotate_the_secret(server):
    [old] = _stored_secrets(server)
    processes = "pgrep --full 'rivven serve[r] --config'"
    before = server.as_root(processes)
    job = section(LIFECYCLE, "Rotate the secret").replace("in 1 2 3 4", "in 1 2 3")
    server.desk.do_job(f"{job}$ rivven setup --rotate-secret\n...\n... is complete: ...\n")
    [new] = _stored_secrets(server)
    assert new != old
    assert server.as_root(processes) == before
    server.produce("new secret")


def check_the_cluster(server):
    server.assert_no_record_is_lost()
    partitions = server.desk.ask("topic describe orders")["partitions"]
    assert {len(partition["replicas"]) for partition in partitions} == {3}
    server.desk.run("rivven remote verify")


def _stored_secrets(server):
    secrets = server.as_root(f"find {ETC_OF_ALL} -name 'secret-?' -exec cat {{}} +").split()
    assert len(secrets) == 3
    return set(secrets)
