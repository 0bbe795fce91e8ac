"""When the group of a redrive is deleted only by force."""

import pytest

from rivven_client.jobs.redrive_groups import LetterPosition, why_keep_share_group

UNTOUCHED = LetterPosition(committed=5, start=5, end=8, unfinished=3)


@pytest.mark.parametrize(
    "position",
    [
        UNTOUCHED._replace(committed=6, unfinished=2),
        UNTOUCHED._replace(unfinished=1),  # The first letter is held, and the others were sent.
        UNTOUCHED._replace(start=None),
    ],
)
def test_group_is_kept_if_one_partition_may_have_letters_that_were_sent(position):
    assert why_keep_share_group("mails.redrive.mails", [UNTOUCHED, position])
    assert not why_keep_share_group("mails.redrive.mails", [UNTOUCHED])
    assert not why_keep_share_group("mails", [position])
