"""A stand-in for the UPnP service of a router: `python -m dmsweb.testbed.stand_ins.upnp ADDRESS PORT`.

It answers searches in the local network, reports the outside address, and forwards ports. Mappings do not expire.
Debian's miniupnpd cannot do this job, because it refuses outside addresses that are reserved for documentation.
"""

import json
import socket
import sys
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from ipaddress import IPv4Address
from socketserver import TCPServer
from xml.etree import ElementTree

from dmsweb.testbed.shell import run_program

SEARCH_GROUP, SEARCH_PORT = "239.255.255.250", 1900
DEVICE = "urn:schemas-upnp-org:device:InternetGatewayDevice:1"
SERVICE = "urn:schemas-upnp-org:service:WANIPConnection:1"
ACTIONS = {
    "GetExternalIPAddress": (),
    "DeletePortMapping": ("NewRemoteHost", "NewExternalPort", "NewProtocol"),
    "AddPortMapping": (
        "NewRemoteHost",
        "NewExternalPort",
        "NewProtocol",
        "NewInternalPort",
        "NewInternalClient",
        "NewEnabled",
        "NewPortMappingDescription",
        "NewLeaseDuration",
    ),
}
DEVICE_DESCRIPTION = f"""\
<root xmlns="urn:schemas-upnp-org:device-1-0">
  <device>
    <deviceType>{DEVICE}</deviceType>
    <serviceList>
      <service>
        <serviceType>{SERVICE}</serviceType>
        <SCPDURL>/service.xml</SCPDURL>
        <controlURL>/control</controlURL>
      </service>
    </serviceList>
  </device>
</root>"""
SOAP_RESPONSE = """\
<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/">
  <s:Body><u:{action}Response xmlns:u="{service}">{result}</u:{action}Response></s:Body>
</s:Envelope>"""


class Gateway(TCPServer):
    """The service. `targets` has the address and port inside for each protocol and outside port."""

    def __init__(self, address: str, port: int) -> None:
        super().__init__((address, port), RequestHandler)
        self.targets: dict[tuple[str, int], str] = {}

    def set_mapping(self, protocol: str, port: int, target: str | None) -> None:
        """Forward an outside port to `target`, or stop forwarding it."""
        rule = ("PREROUTING", "-i", "eth0", "-p", protocol, "--dport", str(port), "-j", "DNAT", "--to")
        if previous := self.targets.pop((protocol, port), None):
            run_program("iptables", "-t", "nat", "-D", *rule, previous)
        if target:
            run_program("iptables", "-t", "nat", "-A", *rule, target)
            self.targets[protocol, port] = target


class RequestHandler(BaseHTTPRequestHandler):
    """Serves the two descriptions and the actions."""

    server: Gateway

    def do_GET(self) -> None:
        """Describe the service or the device."""
        self._send_xml(describe_service() if self.path == "/service.xml" else DEVICE_DESCRIPTION)

    def do_POST(self) -> None:
        """Carry out one action."""
        action = self.headers["SOAPAction"].strip('"').rpartition("#")[2]
        body = self.rfile.read(int(self.headers["Content-Length"]))
        request = ElementTree.fromstring(body)  # noqa: S314 - only the test-bed's own machines can send it
        arguments = {element.tag: element.text or "" for element in request.iter()}
        result = ""
        if action == "GetExternalIPAddress":
            result = f"<NewExternalIPAddress>{read_outside_address()}</NewExternalIPAddress>"
        elif action in ACTIONS:
            target = None
            if action == "AddPortMapping":
                target = f"{IPv4Address(arguments['NewInternalClient'])}:{int(arguments['NewInternalPort'])}"
            self.server.set_mapping(
                arguments["NewProtocol"].lower(), int(arguments["NewExternalPort"]), target
            )
        else:
            self.send_error(HTTPStatus.NOT_IMPLEMENTED)
            return
        self._send_xml(SOAP_RESPONSE.format(action=action, service=SERVICE, result=result))

    def _send_xml(self, text: str) -> None:
        body = f'<?xml version="1.0"?>\n{text}'.encode()
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "text/xml")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def describe_service() -> str:
    """Return the XML that lists the actions with their arguments."""
    root = ElementTree.Element("scpd")
    actions = ElementTree.SubElement(root, "actionList")
    for action_name, argument_names in ACTIONS.items():
        action = ElementTree.SubElement(actions, "action")
        ElementTree.SubElement(action, "name").text = action_name
        arguments = ElementTree.SubElement(action, "argumentList")
        for argument_name in argument_names:
            argument = ElementTree.SubElement(arguments, "argument")
            ElementTree.SubElement(argument, "name").text = argument_name
            ElementTree.SubElement(argument, "direction").text = "in"
    return ElementTree.tostring(root, encoding="unicode")


def read_outside_address() -> str:
    """Return the address that the router has now."""
    (interface,) = json.loads(run_program("ip", "-json", "-4", "addr", "show", "dev", "eth0"))
    return str(interface["addr_info"][0]["local"])


def serve_forever(address: str, port: int) -> None:
    """Serve until the process is killed."""
    response = (
        f"HTTP/1.1 200 OK\r\nST: {DEVICE}\r\nLOCATION: http://{address}:{port}/device.xml\r\n\r\n".encode()
    )
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as searches:
        searches.bind((SEARCH_GROUP, SEARCH_PORT))
        membership = socket.inet_aton(SEARCH_GROUP) + socket.inet_aton(address)
        searches.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
        threading.Thread(target=Gateway(address, port).serve_forever, daemon=True).start()
        while True:
            _, searcher = searches.recvfrom(2048)
            searches.sendto(response, searcher)


if __name__ == "__main__":
    serve_forever(sys.argv[1], int(sys.argv[2]))
