<?xml version="1.0" encoding="UTF-8" ?>
<!-- Caller whose audio is sent by the test: port 40000, the SBC's port in the log. It is
     re-INVITEd once, by another node, and hangs up when the test says so, by a MESSAGE under the
     call's Call-ID. -->
<scenario name="uac-reinvited">
  <send retrans="500" start_rtd="answer">
    <![CDATA[
INVITE sip:[service]@[remote_ip]:[remote_port] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
From: "Alice Liddell" <sip:alice@[local_ip]:[local_port]>;tag=[pid]a[call_number]
To: <sip:[service]@[remote_ip]:[remote_port]>
Call-ID: [call_id]
CSeq: 1 INVITE
Contact: <sip:alice@[local_ip]:[local_port]>
Max-Forwards: 70
User-Agent: load/1.0
Allow: INVITE, ACK, CANCEL, BYE, OPTIONS, UPDATE, PRACK, INFO
Supported: replaces
P-Asserted-Identity: <sip:+4930123456@[local_ip]>
Content-Type: application/sdp
Content-Length: [len]

v=0
o=load 53655765 2353687637 IN IP[media_ip_type] [media_ip]
s=-
c=IN IP[media_ip_type] [media_ip]
t=0 0
m=audio 40000 RTP/AVP 8 0 101
a=rtpmap:8 PCMA/8000
a=rtpmap:0 PCMU/8000
a=rtpmap:101 telephone-event/8000
a=fmtp:101 0-15
a=ptime:20
a=sendrecv
]]>
  </send>
  <recv response="100" optional="true"/>
  <recv response="180" optional="true"/>
  <recv response="183" optional="true"/>
  <recv response="200" rtd="answer" rrs="true">
    <action>
      <ereg regexp="c=IN IP[46] ([0-9a-f.:]+)" search_in="body" assign_to="c,host"/>
      <ereg regexp="m=audio ([0-9]+)" search_in="body" assign_to="m,port"/>
      <log message="PORT [call_number] [$host] [$port]"/>
    </action>
  </recv>
  <Reference variables="c,m"/>
  <send>
    <![CDATA[
ACK [next_url] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
From: "Alice Liddell" <sip:alice@[local_ip]:[local_port]>;tag=[pid]a[call_number]
To: <sip:[service]@[remote_ip]:[remote_port]>[peer_tag_param]
[routes]
Call-ID: [call_id]
CSeq: 1 ACK
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <!-- The survivor's re-INVITE: from here on everything goes to it. -->
  <recv request="INVITE" rrs="true">
    <action>
      <ereg regexp="c=IN IP[46] ([0-9a-f.:]+)" search_in="body" assign_to="c,host"/>
      <ereg regexp="m=audio ([0-9]+)" search_in="body" assign_to="m,port"/>
      <log message="PORT [call_number] [$host] [$port]"/>
      <setdest host="[$host]" port="5060" protocol="udp"/>
    </action>
  </recv>
  <send retrans="500">
    <![CDATA[
SIP/2.0 200 OK
[last_Via:]
[last_From:]
[last_To:]
[last_Call-ID:]
[last_CSeq:]
Contact: <sip:alice@[local_ip]:[local_port];transport=[transport]>
Allow: INVITE, ACK, CANCEL, BYE, OPTIONS, UPDATE
Content-Type: application/sdp
Content-Length: [len]

v=0
o=load 53655765 2353687637 IN IP[media_ip_type] [media_ip]
s=-
c=IN IP[media_ip_type] [media_ip]
t=0 0
m=audio 40000 RTP/AVP 8 101
a=rtpmap:8 PCMA/8000
a=rtpmap:101 telephone-event/8000
a=fmtp:101 0-15
a=ptime:20
a=sendrecv
]]>
  </send>
  <!-- On a slow machine the INVITE comes again before the ACK. -->
  <recv request="INVITE" optional="true"/>
  <recv request="INVITE" optional="true"/>
  <recv request="ACK">
    <action><log message="READY [call_number]"/></action>
  </recv>
  <!-- A 200 that was sent again is ACKed again. -->
  <recv request="ACK" optional="true"/>
  <recv request="ACK" optional="true"/>
  <recv request="ACK" optional="true"/>
  <recv request="ACK" optional="true"/>
  <recv request="MESSAGE"/>
  <send retrans="500">
    <![CDATA[
BYE [next_url] SIP/2.0
Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=[branch]
From: "Alice Liddell" <sip:alice@[local_ip]:[local_port]>;tag=[pid]a[call_number]
To: <sip:[service]@[remote_ip]:[remote_port]>[peer_tag_param]
[routes]
Call-ID: [call_id]
CSeq: 2 BYE
Max-Forwards: 70
Content-Length: 0

]]>
  </send>
  <!-- Such an ACK may cross the BYE. -->
  <recv request="ACK" optional="true"/>
  <recv request="ACK" optional="true"/>
  <recv response="200"/>
</scenario>
