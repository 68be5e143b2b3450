<?xml version="1.0" encoding="UTF-8"?>
<!-- The Diameter peer of kamailio-scscf.cfg: Cx to hss.py. -->
<DiameterPeer FQDN="scscf.core.example" Realm="core.example" Vendor_Id="10415" Product_Name="test"
  AcceptUnknownPeers="0" DropUnknownOnDisconnect="1" Tc="30" Workers="1" QueueLength="8"
  TransactionTimeout="30" SessionsHashSize="8" DefaultAuthSessionTimeout="600" MaxAuthSessionTimeout="600">
  <Peer FQDN="10.2.0.10" Realm="core.example" port="3868"/>
  <Auth id="16777216" vendor="10415"/>
  <SupportedVendor vendor="10415"/>
  <DefaultRoute FQDN="10.2.0.10" metric="1"/>
</DiameterPeer>
