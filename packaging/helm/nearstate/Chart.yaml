apiVersion: v2
name: nearstate
description: A cluster of NAT, firewall and load-balancer gateways that loses no flow when a node dies
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.25.0-0"
home: https://github.com/nearstate/nearstate
keywords: [nat, firewall, load-balancer, gateway]
annotations:
  artifacthub.io/license: Apache-2.0 OR MIT
