"""A pytest fixture that starts a network with trialnet, and fails unless the run's verdict is a pass."""

import http.client
import json
import os
import pathlib
import socket
import subprocess

import pytest

SCENARIO = pathlib.Path(__file__).parent.parent / "network.toml"


class Network:
    """A client of one run's control API."""

    def __init__(self, control):
        self.control = control
        self.result = None

    def request(self, method, route, body=None):
        connection = http.client.HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.connect(self.control)
            connection.request(method, f"/v1/{route}", None if body is None else json.dumps(body))
            response = connection.getresponse()
            answer = json.load(response)
        if response.status != 200:
            raise RuntimeError(f"{answer['code']}: {answer['message']}")
        return answer

    def rpc(self, node):
        """Returns the URL of a node's RPC port."""
        return "http://" + self.request("GET", "endpoints")[node]["rpc"]

    def step(self, **step):
        """Runs a step with the keys that it has in a scenario, and returns its ID."""
        result = self.request("POST", "steps", {"step": step})
        assert result["exit_code"] == 0, f"{result['state']}: {result['observed']} {result['findings']}"
        return result["id"]

    def finish(self):
        """Removes the network, and returns the verdict with the report."""
        self.result = self.result or self.request("POST", "finish")
        return self.result


@pytest.fixture
def network():
    backend = os.environ.get("TRIALNET_BACKEND", "local")
    # With --owner, the network is removed even if pytest is killed.
    command = ["trialnet", "up", SCENARIO, "--backend", backend, "--owner", str(os.getpid()), "--json"]
    up = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    assert up.returncode == 0, up.stdout
    network = Network(json.loads(up.stdout)["control"])
    yield network
    result = network.finish()
    assert result["verdict"] == "passed", result["summary"]
