"""Runs a Prometheus and queries it."""

import http.client
import json
import math
import urllib.parse

from pykit import Process, get, reserve_address, stop_all, wait_for

SCRAPE_SECONDS = 1
CHART_LABELS = {"cluster": "test", "cell": "test"}


class Prometheus:
    """Scrapes `jobs`, a dict of job name and addresses, and evaluates `rules`. `ca_files` has the CA of each job with TLS."""

    def __init__(self, directory, rules, jobs, ca_files):
        self.address = reserve_address()
        # Prometheus reads YAML, and JSON is valid YAML.
        config = {
            "global": {"scrape_interval": f"{SCRAPE_SECONDS}s", "evaluation_interval": f"{SCRAPE_SECONDS}s"},
            "rule_files": [rules],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": list(targets), "labels": CHART_LABELS}]}
                | ({"scheme": "https", "tls_config": {"ca_file": ca_files[job]}} if job in ca_files else {})
                for job, targets in jobs.items()
            ],
        }
        with open(f"{directory}/prometheus.yaml", "w") as file:
            json.dump(config, file)
        self.process = Process(
            "prometheus",
            ["prometheus", f"--config.file={directory}/prometheus.yaml", f"--storage.tsdb.path={directory}/prometheus",
             f"--web.listen-address={self.address}", "--enable-feature=exemplar-storage"],
            f"{directory}/prometheus.log",
        )
        self.scraped = 0.0

    def start(self):
        self.process.start()
        wait_for("Prometheus", lambda: get(self.address, "/api/v1/status/config"))

    def stop(self):
        stop_all([self.process], patience=5.0)

    def _request(self, path, **query):
        connection = http.client.HTTPConnection(self.address, timeout=10)
        try:
            connection.request("GET", f"{path}?{urllib.parse.urlencode(query)}")
            return json.loads(connection.getresponse().read())
        finally:
            connection.close()

    def alerts(self):
        """The alerting rules, as loaded."""
        groups = self._request("/api/v1/rules", type="alert")["data"]["groups"]
        return [rule for group in groups for rule in group["rules"]]

    def wait_for_scrape(self):
        """Waits until each target has been scraped again."""
        def scraped():
            answer = self._request("/api/v1/query", query="min(timestamp(up))")["data"]["result"]
            newest = float(answer[0]["value"][1]) if answer else 0.0
            return newest if newest > self.scraped else None

        self.scraped = wait_for("a scrape", scraped)

    def missing(self, query):
        """Returns None if the query has a number as a result, otherwise the reason why not."""
        answer = self._request("/api/v1/query", query=query)
        if answer["status"] != "success":
            return answer["error"]
        values = [float(series["value"][1]) for series in answer["data"]["result"]]
        if not values:
            return "no data"
        return "only NaN" if all(math.isnan(value) for value in values) else None
