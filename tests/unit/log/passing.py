"""Appends a request's batches as the topic handle does: the usual ones in a pass, and then the others."""

from types import SimpleNamespace

from rivven.errors import RivvenError
from rivven.log.bulk_append import NOT_APPENDED, AppendPass, can_bulk_append
from rivven.records.batch import parse_header


def append_generally(log, batch, now_ms):
    """Returns the batch's base offset, or the error that refuses it."""
    try:
        return log.writer.append(batch, parse_header(batch), now_ms).base_offset
    except RivvenError as error:
        return error


def append_in_a_pass(logs, batches, now_ms, ended=None):
    """Returns each batch's base offset or error, and how many the pass has appended itself."""
    context, config = logs[0].context, logs[0].config
    usual = AppendPass(context, config, now_ms)
    if can_bulk_append(context, config):
        owners = [SimpleNamespace(log=log, leads=True, epoch_start=0) for log in logs]
        usual.append(owners, batches, [parse_header(batch) for batch in batches], ended)
    else:
        usual.bases += [NOT_APPENDED] * len(batches)
    outcomes = []
    for place, base in enumerate(usual.bases):
        if base != NOT_APPENDED:
            outcomes.append(base)
        else:
            outcomes.append(
                usual.refusals.get(place) or append_generally(logs[place], batches[place], now_ms)
            )
    return outcomes, len(batches) - usual.bases.count(NOT_APPENDED)
