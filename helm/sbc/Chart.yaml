apiVersion: v2
name: sbc
description: A clustered Session Border Controller as a StatefulSet
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.20.0-0"
keywords: [sip, sbc, rtp, voip]
