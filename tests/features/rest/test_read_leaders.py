"""Reads through a node that does not lead, while leaders are down or have lost records."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.features.bridges.sites import Site
from tests.features.rest.door import Door
from tests.features.rest.reading import code, get, offered_cursor, page, values, write
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, api_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(400)]


def reader_of(door):
    """No mask applies to the administrator."""
    return door.client(door.token_of(door.user(("topic:*", "consume")).user))


def test_a_cursor_follows_leaders_and_reports_what_they_have_lost(tmp_path):
    with ShippedCluster(tmp_path) as cluster, reader_of(Door(cluster[1])) as web:
        site, api = Site(cluster), api_of(cluster[1])
        spread = cluster.create_topic(replicas=[[1], [2]])
        moving, lossy = (cluster.create_topic(replicas=[(3, 2)], min_insync_replicas=1) for _ in range(2))

        with ThreadPoolExecutor() as threads, admin_of(cluster[1]) as admin:
            waiting = threads.submit(page, web, spread, wait=8)
            config = {"when": "read", "fields": ["card"]}
            admin.add_data_rules(
                [{"name": "cards", "topics": [spread], "type": "MaskField", "config": config}]
            )
            write(site, spread, {"value": '{"card":"4111"}', "partition": 1})
            assert values(waiting.result()) == ['{"card":"****"}']

        for topic in moving, lossy:
            write(site, topic, "on both")
        before = page(web, moving)["cursor"]
        assert cluster[2].stop() == 0

        # Partition 1 has no leader now.
        assert code(get(web, spread, "latest")) == 50302
        write(site, spread, "{}")
        served = page(web, spread, cursor=waiting.result()["cursor"])
        assert values(served) == ["{}"]
        assert code(get(web, spread, cursor=served["cursor"])) == 50302

        write(site, lossy, "only on 3")
        lost = [page(web, lossy)["cursor"], page(web, lossy, "latest")["cursor"]]
        at_the_end = page(web, moving, "latest")["cursor"]
        cluster[3].kill()
        cluster.start(2)
        cluster.until(lambda: all(cluster.partitions(each)[0].leader_id == -1 for each in (moving, lossy)))
        for topic in moving, lossy:
            api.post("/v1/cluster/elections", {"topic": topic, "unclean": True})
            cluster.until(lambda topic=topic: cluster.partitions(topic)[0].leader_id == 2)
        assert [code(get(web, lossy, cursor=cursor)) for cursor in lost] == [41001, 41001]
        for topic in moving, lossy:
            write(site, topic, "new", "newer")
        assert [code(get(web, lossy, cursor=cursor)) for cursor in lost] == [41001, 41001]
        for cursor in lost:
            offered = offered_cursor(web, lossy, cursor=cursor)
            assert values(page(web, lossy, cursor=offered)) == ["new", "newer"]
        for cursor in before, at_the_end:
            assert values(page(web, moving, cursor=cursor)) == ["new", "newer"]
        assert not page(web, spread, cursor=served["cursor"])["records"]
