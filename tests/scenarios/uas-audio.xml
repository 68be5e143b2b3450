<?xml version="1.0" encoding="UTF-8" ?>
<!-- Callee whose audio is sent by the test: port 40000, the SBC's port in the log. -->
<scenario name="uas-audio">
  <recv request="INVITE" rrs="true">
    <action>
      <ereg regexp="c=IN IP[46] ([0-9a-f.:]+)" search_in="body" assign_to="c,host"/>
      <ereg regexp="m=audio ([0-9]+)" search_in="body" assign_to="m,port"/>
      <log message="PORT [call_number] [$host] [$port]"/>
    </action>
  </recv>
  <Reference variables="c,m"/>
  <send>
    <![CDATA[
SIP/2.0 180 Ringing
[last_Via:]
[last_From:]
[last_To:];tag=[pid]b[call_number]
[last_Call-ID:]
[last_CSeq:]
[last_Record-Route:]
Contact: <sip:bob@[local_ip]:[local_port];transport=[transport]>
Server: inside-gateway/2.0
Content-Length: 0

]]>
  </send>
  <send retrans="500">
    <![CDATA[
SIP/2.0 200 OK
[last_Via:]
[last_From:]
[last_To:];tag=[pid]b[call_number]
[last_Call-ID:]
[last_CSeq:]
[last_Record-Route:]
Contact: <sip:bob@[local_ip]:[local_port];transport=[transport]>
Server: inside-gateway/2.0
Allow: INVITE, ACK, CANCEL, BYE, OPTIONS, UPDATE
Content-Type: application/sdp
Content-Length: [len]

v=0
o=insider 11111 22222 IN IP[media_ip_type] [media_ip]
s=inside-session
c=IN IP[media_ip_type] [media_ip]
t=0 0
m=audio 40000 RTP/AVP 8 101
a=rtpmap:8 PCMA/8000
a=rtpmap:101 telephone-event/8000
a=fmtp:101 0-15
a=ptime:20
]]>
  </send>
  <!-- On a slow machine the INVITE comes again before the ACK. -->
  <recv request="INVITE" optional="true"/>
  <recv request="INVITE" optional="true"/>
  <recv request="ACK" crlf="true"/>
  <!-- A 200 that was sent again is ACKed again, at any later step. -->
  <recv request="ACK" optional="global" advance_state="false"/>
  <recv request="BYE"/>
  <send>
    <![CDATA[
SIP/2.0 200 OK
[last_Via:]
[last_From:]
[last_To:]
[last_Call-ID:]
[last_CSeq:]
Server: inside-gateway/2.0
Content-Length: 0

]]>
  </send>
</scenario>
