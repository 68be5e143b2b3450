# siphon-sip in `make bench`: a B2BUA without media or CDRs.
listen:
  udp: ["127.0.0.1:5080"]
  udp_recv_buffer_bytes: 4194304
domain:
  local: ["127.0.0.1"]
script:
  path: siphon_b2bua.py
  reload: sighup
log:
  level: error
