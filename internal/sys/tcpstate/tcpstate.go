// Package tcpstate asks the kernel about a TCP connection.
package tcpstate

import "time"

// State is what the kernel knows of a connection, and its reader may not have seen yet.
type State struct {
	// Received counts the bytes that have arrived, read or not. It is 0 where the kernel does not tell.
	Received uint64
	// Idle is the time since the last input arrived. It is 0 where the kernel does not tell.
	Idle time.Duration
	// Closed is set once the client has closed or reset the connection.
	Closed, Reset bool
	// Delivered is set if the client's host has acknowledged all that was written, and has not reset the connection.
	Delivered bool
	// Unsent is set while the kernel has output that it has yet to send.
	Unsent bool
	// ResetAfterAck is set if the host has reset it after acknowledging the output, except perhaps the last byte. That byte is sent
	// separately to prompt the acknowledgement.
	ResetAfterAck bool
	// Silence is how long the host has owed an acknowledgement. The host of a slow reader owes none: it answers with a closed window.
	Silence time.Duration
}

// Untold stands in for the state of a connection that is not TCP. Only the results of its reads and writes count then.
var Untold = State{Delivered: true}
