"""Fills moto with a network and a role, and plays the metadata service of one instance.

Usage: aws_account.py MANUAL DEVICE. The role has the actions of the IAM policy in the manual. Prints a
line of JSON when moto checks signatures and rights, and "moved" once the instance has both addresses.
"""

import json
import re
import socket
import sys
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

ENDPOINT = "http://127.0.0.1:5000"
REGION = "eu-west-1"
SECONDARY, ROUTED = "10.0.1.50", "172.16.0.1/32"
TOKEN = "the-metadata-token"


def client(service: str, key: str = "none", secret: str = "none", token: str | None = None) -> Any:
    return boto3.client(
        service,
        endpoint_url=ENDPOINT,
        config=Config(proxies={}),
        region_name=REGION,
        aws_access_key_id=key,
        aws_secret_access_key=secret,
        aws_session_token=token,
    )


def wait_for_moto() -> None:
    for _ in range(1800):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", 5000)) == 0:
                return
        time.sleep(0.1)
    sys.exit("moto does not listen")


def make_role(manual: str) -> Any:
    blocks = re.findall(r"```json\n(.*?)```", Path(manual).read_text(), re.DOTALL)
    policy = json.loads(next(block for block in blocks if "Statement" in block))
    # moto does not know the resources of a request to EC2.
    for statement in policy["Statement"]:
        statement["Resource"] = "*"
    trusted = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}
    trust = json.dumps({"Version": "2012-10-17", "Statement": [trusted]})
    iam = client("iam")
    role = iam.create_role(RoleName="sbc", AssumeRolePolicyDocument=trust)["Role"]
    iam.put_role_policy(RoleName="sbc", PolicyName="sbc", PolicyDocument=json.dumps(policy))
    return client("sts").assume_role(RoleArn=role["Arn"], RoleSessionName="sbc")["Credentials"]


def make_network() -> tuple[str, str]:
    """Returns the instance's interface, and a table whose route leads to another one."""
    ec2 = client("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.0.1.0/24")["Subnet"]["SubnetId"]
    made = [ec2.create_network_interface(SubnetId=subnet, PrivateIpAddress=ip) for ip in ("10.0.1.5", "10.0.1.6")]
    own, other = (one["NetworkInterface"]["NetworkInterfaceId"] for one in made)
    ec2.modify_network_interface_attribute(NetworkInterfaceId=own, SourceDestCheck={"Value": False})
    ec2.assign_private_ip_addresses(NetworkInterfaceId=other, PrivateIpAddresses=[SECONDARY])
    table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
    ec2.create_route(RouteTableId=table, DestinationCidrBlock=ROUTED, NetworkInterfaceId=other)
    return own, table


def serve_metadata(items: dict[str, str]) -> None:
    class Handler(BaseHTTPRequestHandler):
        def answer(self, status: int, text: str) -> None:
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

        def do_PUT(self) -> None:
            is_right = self.path == "/latest/api/token" and "X-aws-ec2-metadata-token-ttl-seconds" in self.headers
            self.answer(200 if is_right else 400, TOKEN)

        def do_GET(self) -> None:
            text = items.get(self.path.removeprefix("/latest/meta-data/"))
            if self.headers["X-aws-ec2-metadata-token"] != TOKEN:
                self.answer(401, "")
            else:
                self.answer(404 if text is None else 200, text or "")

    server = ThreadingHTTPServer(("127.0.0.1", 5001), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def main() -> None:
    manual, device = sys.argv[1:]
    wait_for_moto()
    role = make_role(manual)
    key, secret, token = role["AccessKeyId"], role["SecretAccessKey"], role["SessionToken"]
    own, table = make_network()
    expiry = role["Expiration"].strftime("%Y-%m-%dT%H:%M:%SZ")
    credentials = {"AccessKeyId": key, "SecretAccessKey": secret, "Token": token, "Expiration": expiry}
    interface = "network/interfaces/macs/" + Path(f"/sys/class/net/{device}/address").read_text().strip()
    items = {
        "placement/region": REGION,
        "iam/security-credentials/": "sbc",
        "iam/security-credentials/sbc": json.dumps(credentials),
        f"{interface}/interface-id": own,
        f"{interface}/subnet-ipv4-cidr-block": "10.0.1.0/24",
        f"{interface}/local-ipv4s": "10.0.1.5",
    }
    serve_metadata(items)
    # From now on, moto checks every request.
    checking = urllib.request.Request(f"{ENDPOINT}/moto-api/reset-auth", b"0", {"Content-Type": "text/plain"})
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(checking).close()
    print(json.dumps({"table": table, "id": key, "secret": secret, "token": token}), flush=True)
    ec2 = client("ec2", key, secret, token)
    is_moved = False
    for _ in range(2400):
        time.sleep(0.25)
        if is_moved:
            continue
        described = ec2.describe_network_interfaces(NetworkInterfaceIds=[own])["NetworkInterfaces"][0]
        addresses = [one["PrivateIpAddress"] for one in described["PrivateIpAddresses"]]
        items[f"{interface}/local-ipv4s"] = "\n".join(addresses)
        routes = ec2.describe_route_tables(RouteTableIds=[table])["RouteTables"][0]["Routes"]
        is_moved = SECONDARY in addresses and any(route.get("NetworkInterfaceId") == own for route in routes)
        if is_moved:
            print("moved", flush=True)


if __name__ == "__main__":
    main()
