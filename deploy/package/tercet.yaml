# A single node that listens on loopback only. For a three-node cluster, edit this file before the first start:
# the first start of an empty data directory bootstraps the cluster.
# /usr/share/doc/tercet/examples/tercet.yaml lists every setting.
node-id: n1
data: /var/lib/tercet
http: ":7300"
peer: ":7400"
