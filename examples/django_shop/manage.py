"""A Django project whose receipts a worker sends. It needs the extra `django`.

rivven queue create shop-default
rivven cache create shop-results --ttl 1d
python manage.py rivven_worker
gunicorn shop.wsgi --threads 4
curl -X POST 127.0.0.1:8000/receipts/ann@example.com
python manage.py test shop
"""

import os

from django.core.management import execute_from_command_line

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
execute_from_command_line()
