"""Counts the orders of the last hours by item: python examples/report.py 24"""

import sys
from datetime import UTC, datetime, timedelta

from rivven_client import Query

since = datetime.now(UTC) - timedelta(hours=float(sys.argv[1]))
for batch in Query("SELECT item, count(*) AS orders FROM orders GROUP BY 1 ORDER BY 2 DESC", since=since):
    for row in batch.to_pylist():  # or batch.to_pandas(), or polars.DataFrame(batch)
        print(f"{row['item']}: {row['orders']}")
