"""Publishes with mercure-publisher. Reads one update a line as JSON, and prints its id."""

import json
import os
import sys

from mercure_publisher import MercureConfig, MercurePublisher

# The timeout is long enough for an election on a busy machine.
config = MercureConfig(os.environ["MERCURE_URL"], os.environ["MERCURE_JWT_SECRET"], ["*"], request_timeout=60)
with MercurePublisher(config) as publisher:
    for line in sys.stdin:
        update = json.loads(line)
        print(publisher.publish(update.pop("topics"), **update), flush=True)
