"""registrar.py SOCKET PLUGIN-SOCKET: tells a kubelet, which watches the directory of SOCKET, of the node plugin."""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

# The type, the name, the endpoint and a version are the fields 1 to 4.
FIELDS = ["CSIPlugin", "csi.forebay", sys.argv[2], "1.0.0"]
INFO = b"".join(bytes([number << 3 | 2, len(text)]) + text.encode() for number, text in enumerate(FIELDS, 1))
methods = {
    "GetInfo": grpc.unary_unary_rpc_method_handler(lambda _request, _context: INFO),
    "NotifyRegistrationStatus": grpc.unary_unary_rpc_method_handler(lambda _request, _context: b""),
}
server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("pluginregistration.Registration", methods)])
server.add_insecure_port(f"unix://{sys.argv[1]}")
server.start()
server.wait_for_termination()
