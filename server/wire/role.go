package wire

// HeaderRole is in the responses of a cluster's nodes, as "leader; cluster=ID" or "follower; cluster=ID". It lets a client
// that knows several nodes use the leader, which saves a hop. A gateway does not send it.
const HeaderRole = "Tercet-Role"
