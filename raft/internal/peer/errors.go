package peer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Sentinel errors for errors.Is.
var (
	// ErrClosed says that the mesh has been closed.
	ErrClosed = errors.New("peer: closed")
	// ErrUnknownPeer means that the node is not in the peer table.
	ErrUnknownPeer = errors.New("peer: node is not in the peer table")
	// ErrRemoved means that the node was removed from the peer table while a call waited for it.
	ErrRemoved = errors.New("peer: node was removed from the peer table")
)

// RefusedCode says why a connection was refused.
type RefusedCode uint8

// The refusal codes. They are sent on the wire, so their numbers are fixed.
const (
	// RefusedVersion: no protocol version that both ends speak.
	RefusedVersion RefusedCode = 1
	// RefusedCluster: the two belong to different clusters.
	RefusedCluster RefusedCode = 2
	// RefusedTarget: the node that answered is not the one that was dialled.
	RefusedTarget RefusedCode = 3
	// RefusedIdentity: the node's name is known with another incarnation, because its data directory was wiped; or the node shares no
	// cluster with this one and is not in the peer table.
	RefusedIdentity RefusedCode = 4
	// RefusedPurpose: the purpose is unknown here or not served.
	RefusedPurpose RefusedCode = 5
	// RefusedBusy: the node has reached its connection limit.
	RefusedBusy RefusedCode = 6
	// RefusedPolicy: Options.Admit returned an error.
	RefusedPolicy RefusedCode = 7
	// RefusedProtocol: the first frame was not a valid handshake.
	RefusedProtocol RefusedCode = 8
	// RefusedPlaintext: the node requires TLS, and the other end connected without it.
	RefusedPlaintext RefusedCode = 9
)

var refusedNames = map[RefusedCode]string{
	RefusedVersion:   "version",
	RefusedCluster:   "cluster",
	RefusedTarget:    "target",
	RefusedIdentity:  "identity",
	RefusedPurpose:   "purpose",
	RefusedBusy:      "busy",
	RefusedPolicy:    "policy",
	RefusedProtocol:  "protocol",
	RefusedPlaintext: "plaintext",
}

// String returns the reason's stable name.
func (c RefusedCode) String() string {
	return cmp.Or(refusedNames[c], fmt.Sprintf("code %d", uint8(c)))
}

// RefusedError reports a rejected handshake. The refusing end logs it and sends it to the other end.
type RefusedError struct {
	// Code is the machine-readable reason.
	Code RefusedCode
	// Reason is the text for operators: both sides' values, and the remedy.
	Reason string
	// ByRemote tells whether the other end refused (true) or this one did.
	ByRemote bool
}

// Error implements error.
func (e *RefusedError) Error() string {
	who := "refused"
	if e.ByRemote {
		who = "refused by the other node"
	}
	return fmt.Sprintf("%s (%s): %s", who, e.Code, e.Reason)
}

// Code classifies a RemoteError. It is sent on the wire.
type Code uint8

// The codes of a RemoteError.
const (
	// CodeFailed: the handler returned an error; its text is in RemoteError.Text.
	CodeFailed Code = 1
	// CodeBusy: the node has too many requests. This one had no effect.
	CodeBusy Code = 2
	// CodeUnbound: the node has no handler for the request's shard or kind. The request had no effect.
	CodeUnbound Code = 3
)

// RemoteError is an error response from the other node.
type RemoteError struct {
	// Code is the machine-readable reason.
	Code Code
	// Text is the human-readable message.
	Text string
}

// Error implements error.
func (e *RemoteError) Error() string {
	switch e.Code {
	case CodeBusy:
		return "remote: busy: " + e.Text
	case CodeUnbound:
		return "remote: not served: " + e.Text
	default:
		return "remote: " + e.Text
	}
}

// remoteTextMax bounds the text of an error answer.
const remoteTextMax = 1 << 10

func encodeRemoteError(code Code, text string) []byte {
	return append([]byte{byte(code)}, text[:min(len(text), remoteTextMax)]...)
}

func decodeRemoteError(b []byte) *RemoteError {
	if len(b) == 0 {
		return &RemoteError{Code: CodeFailed, Text: "no reason given"}
	}
	text := b[1:min(len(b), 1+remoteTextMax)]
	e := &RemoteError{Code: Code(b[0]), Text: string(text)}
	if !utf8.ValidString(e.Text) {
		e.Text = fmt.Sprintf("%q", e.Text)
	}
	return e
}

// ConnError reports that a connection was lost or could not be established.
type ConnError struct {
	// Peer is the node at the other end.
	Peer ID
	// Sent is set if the request may have reached the other node. Otherwise it had no effect.
	Sent bool
	// Cause is the underlying error.
	Cause error
}

// Error implements error.
func (e *ConnError) Error() string {
	if e.Sent {
		return fmt.Sprintf("connection to %s lost: %v", e.Peer, e.Cause)
	}
	return fmt.Sprintf("no connection to %s: %v", e.Peer, e.Cause)
}

// Unwrap returns the cause.
func (e *ConnError) Unwrap() error { return e.Cause }

func encodeRefusal(e *RefusedError) []byte {
	b := binary.LittleEndian.AppendUint16(nil, uint16(e.Code))
	return append(b, e.Reason[:min(len(e.Reason), remoteTextMax)]...)
}

func decodeRefusal(b []byte) (*RefusedError, bool) {
	if len(b) < 2 || len(b) > 2+remoteTextMax {
		return nil, false
	}
	code := binary.LittleEndian.Uint16(b)
	if code == 0 || code > 0xff {
		return nil, false
	}
	reason := string(b[2:])
	// The text is untrusted and will be logged, so quote control characters to prevent forged log lines.
	if strings.ContainsFunc(reason, func(r rune) bool { return r < ' ' || r == utf8.RuneError }) {
		reason = fmt.Sprintf("%q", reason)
	}
	return &RefusedError{Code: RefusedCode(code), Reason: reason, ByRemote: true}, true
}
