# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for Docker's API, with the members that Docker 20.10 and 26.1 send."""

from __future__ import annotations

import hashlib

from mailha.common import errors
from mailha.site.docker import engine


class FakeDocker:
    """containers: by name, the row of the list, merged with the sections of `docker inspect`."""

    def __init__(self, monkeypatch):
        self.containers, self.volumes, self.commands, self.is_hung = {}, [], [], False
        self.network = {"Id": "net", "Driver": "bridge"}
        self.info = {
            "LiveRestoreEnabled": False,
            "Swarm": {"LocalNodeState": "inactive"},
            "CgroupDriver": "systemd",
            "Driver": "overlay2",
            "DockerRootDir": "/var/lib/docker",
        }
        monkeypatch.setattr(engine, "request", self._request)

    def add(self, name, *ports, address="0.0.0.0", policy="always", binds=(), project="/opt/suite"):
        labels = {"project": "suite", "project.working_dir": project, "oneoff": "False"}
        labels["project.config_files"] = "compose.yaml"
        network = {"NetworkID": "net", "IPAddress": f"172.18.0.{len(self.containers) + 2}"}
        network["Gateway"] = "172.18.0.1"
        self.containers[name] = {
            "Id": hashlib.sha256(name.encode()).hexdigest(),
            "Names": [f"/{name}"],
            "State": "running",
            "Status": "Up 1 hour",
            "Error": "",
            "Pid": 0,
            "Labels": {f"com.docker.compose.{key}": value for key, value in labels.items()},
            "Ports": [
                {"IP": address, "PublicPort": port, "PrivatePort": port, "Type": "tcp"}
                for port in ports
            ],
            "NetworkSettings": {"Networks": {"default": network}},
            "Mounts": [{"Type": "bind", "Source": path, "RW": True} for path in binds],
            "HostConfig": {
                "RestartPolicy": {"Name": policy},
                "PortBindings": {f"{port}/tcp": [{"HostPort": str(port)}] for port in ports},
            },
        }
        return self.containers[name]

    def _request(self, machine, line, timeout=0):
        if self.is_hung:
            raise errors.Failed("Docker does not answer")
        for name, row in self.containers.items():
            if line == f"GET /containers/{row['Id']}/json":
                return {**row, "State": {"Error": row["Error"], "Pid": row["Pid"]}}
            if line.startswith(f"POST /containers/{row['Id']}/"):
                self.commands.append(f"{line.split('/')[3].partition('?')[0]} {name}")
                row["State"] = "running"
                return {}
        rows = [
            {**row, "Ports": []} if row["State"] in ("exited", "restarting") else row
            for row in self.containers.values()
        ]
        return {
            "GET /containers/json?all=1": rows,
            "GET /info": self.info,
            "GET /networks": [self.network],
            "GET /volumes": {"Volumes": self.volumes},
        }[line]
