"""What the tests of `rivven setup` type on the administrator's machine of the sandbox."""

from tests.deployment.root_sandbox import DESK


def install(node, host):
    """The folder is copied over the earlier one, as by an operator who deletes nothing."""
    return f"scp -r rivven-setup/node-{node} root@{host}: && ssh root@{host} sh node-{node}/install.sh"


def refused(sandbox, command):
    return sandbox.run(DESK, f"if ({command}) 2>&1; then exit 1; fi")


def eventually(command):
    return f"timeout 120 sh -c 'until {command}; do sleep 0.5; done'"
