# A node of a Sidelock cluster. The keys are the options of `sidelock core --help`.
# Set node-id and peers, then run: systemctl enable --now sidelock-core
data-dir: /var/lib/sidelock/core

# Different on each machine:
#node-id: 1
# All nodes of the cluster, the same on all machines. Before you add a node, extend the list on the existing ones and restart them.
# For a trial with one node: 1=127.0.0.1:5626
#peers: 1=core-1.example:5626,2=core-2.example:5626,3=core-3.example:5626

# Other machines can connect only with TLS. The user `sidelock` must be able to read the key.
#grpc: 0.0.0.0:5626
#http: 0.0.0.0:5627
#tls-cert: /etc/sidelock/core.pem
#tls-key: /etc/sidelock/core-key.pem
#tls-ca: /etc/sidelock/ca.pem
