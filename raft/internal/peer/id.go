package peer

import (
	"cmp"
	"strings"
)

// ID identifies a node as "name.incarnation". The operator chooses the name. The incarnation is generated at random with the data
// directory, so a wiped node is a new node rather than an old one that forgot its log and votes.
type ID string

// Name returns the name part of the ID.
func (id ID) Name() string {
	if i := strings.LastIndexByte(string(id), '.'); i >= 0 {
		return string(id[:i])
	}
	return string(id)
}

// Incarnation returns the random part of the ID, generated with the data directory.
func (id ID) Incarnation() string {
	if i := strings.LastIndexByte(string(id), '.'); i >= 0 {
		return string(id[i+1:])
	}
	return ""
}

// Remote is the other end of a connection, as the handshake established it.
type Remote struct {
	// ID is the node's identity.
	ID ID
	// Zone is the zone that the node reported.
	Zone string
	// Cluster is the node's cluster ID, empty before bootstrap.
	Cluster string
	// Address is the network address of its end of the connection.
	Address string
	// Version is the protocol version the connection speaks: the newest both ends know.
	Version uint16
}

// Purpose says what a connection carries.
type Purpose uint8

// The connection purposes. They are sent in the handshake, so their numbers are fixed.
const (
	Control      Purpose = 1
	Data         Purpose = 2
	Snapshot     Purpose = 3
	Forward      Purpose = 4
	Introduction Purpose = 5
)

var purposeNames = map[Purpose]string{
	Control:      "control",
	Data:         "data",
	Snapshot:     "snapshot",
	Forward:      "forward",
	Introduction: "introduction",
}

// String returns the purpose's name as logs and metrics show it.
func (p Purpose) String() string {
	return cmp.Or(purposeNames[p], "unknown")
}

func (p Purpose) valid() bool { return p >= Control && p <= Introduction }
