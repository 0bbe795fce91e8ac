"""Stages that follow the production page."""

from tests.deployment.real_host.server import PRODUCTION, section


def set_up_one_node(server):
    server.add_to_fstab("LABEL=data /var/lib/rivven ext4 nofail")
    server.as_root("mount --mkdir /var/lib/rivven")
    server.operator.types(section(PRODUCTION, "Set up one node"))


def connect_an_application(server):
    server.operator.types(section(PRODUCTION, "Connect an application"))
    server.acknowledged.add("first order")


def check_the_deployment(server):
    server.operator.types(section(PRODUCTION, "Check the deployment"))
    password = server.operator.types(section(PRODUCTION, "Open the console")).strip()
    curl = f"curl -sS --cacert rivven-setup/pki/ca.crt --user 'admin:{password}' --json ''"
    answer = server.operator.run(f"{curl} https://broker.example.com:9094/console/session")
    assert "csrf_token" in answer, answer


def keep_copies_elsewhere(server):
    server.desk.types(section(PRODUCTION, "Keep these elsewhere"), "$ rm -r rivven-setup/node-*\n")
