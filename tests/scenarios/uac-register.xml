<?xml version="1.0" encoding="UTF-8" ?>
<!-- Phone of a file of users: registers for `-key expires` seconds, or with 0 ends that; its digest, for the address called, is field 1. -->
<scenario name="uac-register">
  <send retrans="500">
    <![CDATA[
REGISTER sip:[remote_ip]:[remote_port] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch];rport
From: <sip:[field0]@example.com>;tag=[pid]r[call_number]
To: <sip:[field0]@example.com>
Call-ID: [call_id]
CSeq: 1 REGISTER
Contact: <sip:[field0]@[local_ip]:[local_port]>
Max-Forwards: 70
Expires: [expires]
Content-Length: 0

]]>
  </send>
  <recv response="401" auth="true"/>
  <send retrans="500">
    <![CDATA[
REGISTER sip:[remote_ip]:[remote_port] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch];rport
From: <sip:[field0]@example.com>;tag=[pid]r[call_number]
To: <sip:[field0]@example.com>
Call-ID: [call_id]
CSeq: 2 REGISTER
Contact: <sip:[field0]@[local_ip]:[local_port]>
[field1]
Max-Forwards: 70
Expires: [expires]
Content-Length: 0

]]>
  </send>
  <!-- A busy node challenges each copy of the first REGISTER with another nonce. -->
  <recv response="401" optional="true"/>
  <recv response="200"/>
</scenario>
