<?xml version="1.0" encoding="UTF-8" ?>
<!-- Callee that rings until it is cancelled. -->
<scenario name="uas-ring">
  <recv request="INVITE" rrs="true">
    <action>
      <ereg regexp=".*" search_in="hdr" header="Via:" assign_to="via"/>
      <ereg regexp="[0-9]+" search_in="hdr" header="CSeq:" assign_to="cseq"/>
    </action>
  </recv>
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
Content-Length: [len]

]]>
  </send>
  <recv request="CANCEL"/>
  <send>
    <![CDATA[
SIP/2.0 200 OK
[last_Via:]
[last_From:]
[last_To:];tag=[pid]b[call_number]
[last_Call-ID:]
[last_CSeq:]
[last_Record-Route:]
Server: inside-gateway/2.0
Content-Length: [len]

]]>
  </send>
  <send retrans="500">
    <![CDATA[
SIP/2.0 487 Request Terminated
Via:[$via]
[last_From:]
[last_To:];tag=[pid]b[call_number]
[last_Call-ID:]
CSeq: [$cseq] INVITE
Content-Length: 0

]]>
  </send>
  <!-- SIPp does not recognise the retransmission of a request after which it has sent two messages. -->
  <recv request="CANCEL" optional="true"/>
  <recv request="ACK"/>
</scenario>
