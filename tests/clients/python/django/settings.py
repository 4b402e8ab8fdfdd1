"""Settings of Django's own tests: its backends for memcached and Redis, and what the tests need."""

import os

SECRET_KEY = "for tests"
USE_TZ = False
DATABASES = {name: {"ENGINE": "django.db.backends.sqlite3"} for name in ["default", "other"]}
MEMCACHED = "django.core.cache.backends.memcached"
CACHES = {
    "default": {"BACKEND": f"{MEMCACHED}.PyMemcacheCache", "LOCATION": os.environ["SERVER"]},
    "pylibmc": {"BACKEND": f"{MEMCACHED}.PyLibMCCache", "LOCATION": os.environ["SERVER"]},
    "redis": {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": f"redis://{os.environ['SERVER']}",
    },
}
