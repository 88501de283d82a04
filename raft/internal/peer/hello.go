package peer

import (
	"encoding/binary"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Protocol versions this package speaks. A release that changes a frame's meaning raises VersionNewest and keeps
// VersionOldest at what the release before it speaks, so that nodes of both work together during an upgrade.
//
// Version 2 has the frames of version 1, which is that of releases up to 0.11.0. It only identifies a later release.
const (
	VersionNewest uint16 = 2
	VersionOldest uint16 = 1
)

// helloMagic begins every handshake. A connection that sends anything else is not from a Tercet node.
const helloMagic uint32 = 0x74637274 // "trct"

// nameMax is the maximum length of each string in a handshake.
const nameMax = 512

// Hello is the handshake message: the sender's identity and the connection's purpose. The response has the same form.
type Hello struct {
	// Newest and Oldest are the range of protocol versions that the sender supports. In a response, both are the chosen version.
	Newest, Oldest uint16
	// Purpose is what the connection is for.
	Purpose Purpose
	// Cluster is the sender's cluster ID, empty before bootstrap.
	Cluster string
	// ID and Zone identify the sender.
	ID   ID
	Zone string
	// Target is the node that the sender expects at the other end. It is empty only in a bootstrap or join request, where that node is not
	// known yet.
	Target ID
}

func (h *Hello) encode() []byte {
	b := make([]byte, 0, 64)
	b = binary.LittleEndian.AppendUint32(b, helloMagic)
	b = binary.LittleEndian.AppendUint16(b, h.Newest)
	b = binary.LittleEndian.AppendUint16(b, h.Oldest)
	b = append(b, byte(h.Purpose))
	for _, s := range []string{h.Cluster, string(h.ID), h.Zone, string(h.Target)} {
		b = binary.LittleEndian.AppendUint16(b, uint16(len(s)))
		b = append(b, s...)
	}
	return b
}

func decodeHello(b []byte) (Hello, error) {
	var h Hello
	if len(b) < 9 || binary.LittleEndian.Uint32(b) != helloMagic {
		return h, &FrameError{Reason: "no handshake"}
	}
	h.Newest = binary.LittleEndian.Uint16(b[4:])
	h.Oldest = binary.LittleEndian.Uint16(b[6:])
	h.Purpose = Purpose(b[8])
	b = b[9:]
	var texts [4]string
	for i := range texts {
		if len(b) < 2 {
			return h, &FrameError{Reason: "truncated handshake"}
		}
		n := int(binary.LittleEndian.Uint16(b))
		b = b[2:]
		if n > nameMax || n > len(b) {
			return h, &FrameError{Reason: "handshake text too long"}
		}
		texts[i] = string(b[:n])
		b = b[n:]
		if !printable(texts[i]) {
			return h, &FrameError{Reason: "handshake text is not printable"}
		}
	}
	// Trailing bytes are ignored, so that newer versions can add fields.
	h.Cluster, h.ID, h.Zone, h.Target = texts[0], ID(texts[1]), texts[2], ID(texts[3])
	if h.ID == "" {
		return h, &FrameError{Reason: "handshake without identity"}
	}
	return h, nil
}

// printable reports whether s can be logged without escaping.
func printable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
}

// negotiate returns the newest version both ranges contain.
func negotiate(newest, oldest uint16) (uint16, *RefusedError) {
	v := min(newest, VersionNewest)
	if v < VersionOldest || v < oldest || newest < oldest {
		return 0, &RefusedError{Code: RefusedVersion, Reason: fmt.Sprintf(
			"this node speaks protocol versions %d to %d, the other %d to %d: upgrade in steps of one release",
			VersionOldest, VersionNewest, oldest, newest)}
	}
	return v, nil
}

// checkIdentity decides whether to accept a connection with the sender of h. The caller has checked Target. table maps the names of known
// nodes to their identities.
//
// If both nodes have a cluster ID, the IDs must match. If either has none yet, the sender must be in the peer table; that lets the first
// leader reach followers that have not applied the entry with the ID. A name that is known with another incarnation belongs to a wiped node
// and is refused, unless the node is in the same cluster. In that case one incarnation has replaced the other, and Raft can tell which; the
// sender may be the leader that replicates this change. Its forwarded client requests are refused until it is in the peer table.
func checkIdentity(h Hello, cluster string, table map[string][]ID) *RefusedError {
	known := false
	other := ID("")
	for _, id := range table[h.ID.Name()] {
		if id == h.ID {
			known = true
		} else {
			other = id
		}
	}
	if !known && other != "" && (cluster == "" || cluster != h.Cluster || h.Purpose == Forward) {
		return &RefusedError{Code: RefusedIdentity, Reason: fmt.Sprintf(
			"node %s is a member as %s; %s has another data directory (wiped or copied?) and must replace it: tercet cluster replace",
			h.ID.Name(), other, h.ID)}
	}
	if cluster != "" && h.Cluster != "" && cluster != h.Cluster {
		return &RefusedError{Code: RefusedCluster, Reason: fmt.Sprintf(
			"this node belongs to cluster %s, %s to cluster %s", cluster, h.ID, h.Cluster)}
	}
	if !known && (cluster == "" || h.Cluster == "") {
		return &RefusedError{Code: RefusedIdentity, Reason: fmt.Sprintf(
			"node %s is not a known peer and shares no cluster with this node", h.ID)}
	}
	return nil
}
