"""The `Admin` calls for Wasm transforms: those that deploy and manage them, and those that `rivven
connect` makes to run them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads

_LINES, _CHARACTERS = 200, 1_000
"""The most log lines, and the longest line, that the broker accepts at once for a transform."""


class TransformCalls(Calls):
    @changes
    def deploy_transform(
        self,
        name: str,
        *,
        input: str,
        outputs: Sequence[str],
        module: str | None = None,
        version: int | None = None,
        on_error: str | None = None,
        dead_letter: str | None = None,
        start: str | None = None,
        fuel: int | None = None,
        memory_bytes: int | None = None,
        output_bytes: int | None = None,
        timeout_ms: int | None = None,
        partitioner: str | None = None,
    ) -> Item:
        """Deploys a Wasm module as a transform from the topic `input` to `outputs`, with at most your rights.

        By default it runs the highest version of the module called `name`.
        """
        body: dict[str, Any] = {
            "input": input,
            "outputs": list(outputs),
            "module": module,
            "version": version,
        }
        body |= {"on_error": on_error or ("dead_letter" if dead_letter else None), "dead_letter": dead_letter}
        body |= {"start": start, "fuel": fuel, "memory_bytes": memory_bytes}
        body |= {"output_bytes": output_bytes, "timeout_ms": timeout_ms, "partitioner": partitioner}
        given = {key: value for key, value in body.items() if value is not None}
        return dict(rest.put_transform(self.api, name, body=given))

    @reads
    def transforms(self) -> list[Item]:
        """The transforms that you may see, each with its `state`, `reason`, `lag` and `skipped`."""
        return as_items(rest.list_transforms(self.api))

    @reads
    def transform_logs(self, name: str) -> list[Item]:
        """The newest lines that a transform has printed, each with its `text`."""
        return as_items(rest.transform_logs(self.api, name)["items"])

    @changes
    def delete_transform(self, name: str) -> list[int]:
        """Deletes a transform. Returns the nodes that have not confirmed this yet."""
        return self._revoke_and_list_unconfirmed(rest.delete_transform, name)

    @reads
    def transform_assignments(self, runner: str) -> list[Item]:
        """Lists the transforms that a `rivven connect` runner is to run, each with `name`, `serial` and
        signed `statement`.

        The call also renews the runner's tokens.
        """
        return as_items(rest.transform_assignments(self.api, body={"runner": runner})["items"])

    @changes
    def transform_credential(self, name: str, serial: int, runner: str) -> Item:
        """Returns the `token` with which a `rivven connect` runner logs in for a transform's deployment.

        This revokes the runner's earlier token for it.
        """
        return dict(rest.transform_credential(self.api, name, body={"serial": serial, "runner": runner}))

    @changes
    def report_transform(
        self,
        name: str,
        serial: int,
        runner: str,
        event: str,
        reason: str = "",
        partition: int | None = None,
        offset: int | None = None,
        regression: bool = False,
        *,
        input_id: str | None = None,
        partitions: int | None = None,
        end_offset: int | None = None,
    ) -> None:
        """Reports a transform's state from a `rivven connect` runner to the broker.

        `event` is started, committed, waiting, failed, dead_letter, positioned or skipped. The last two are
        about the input topic with the id `input_id`.
        """
        body = {"serial": serial, "runner": runner, "event": event, "reason": reason}
        if regression:
            body["regression"] = True
        of_input = {"input_id": input_id, "partitions": partitions, "end_offset": end_offset}
        body |= {key: value for key, value in of_input.items() if value is not None}
        rest.report_transform(self.api, name, body={**body, "partition": partition, "offset": offset})

    @changes
    def send_transform_logs(self, name: str, serial: int, runner: str, lines: Sequence[str]) -> None:
        """Sends a transform's log lines from a `rivven connect` runner to the broker.

        Only the last 200 lines are sent, and of each the first 1,000 bytes.
        """
        truncated = [
            line.encode(errors="replace")[:_CHARACTERS].decode(errors="ignore") for line in lines[-_LINES:]
        ]
        for start in range(
            0, len(truncated), _LINES // 2
        ):  # With JSON's escapes, all might not fit into one body.
            body = {"serial": serial, "runner": runner, "lines": truncated[start : start + _LINES // 2]}
            rest.add_transform_logs(self.api, name, body=body)


class AwaitedTransformCalls:
    deploy_transform = make_async(TransformCalls.deploy_transform)
    transforms = make_async(TransformCalls.transforms)
    transform_logs = make_async(TransformCalls.transform_logs)
    delete_transform = make_async(TransformCalls.delete_transform)
    transform_assignments = make_async(TransformCalls.transform_assignments)
    transform_credential = make_async(TransformCalls.transform_credential)
    report_transform = make_async(TransformCalls.report_transform)
    send_transform_logs = make_async(TransformCalls.send_transform_logs)
