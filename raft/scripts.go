package raft

import "tercet.dev/tercet/engine"

// OnScript sets the function that runs the requests of proto.Script commands while this node leads. Calls do not overlap. The
// function may be called more than once for a request, so it must have no effects outside the speculation.
func (n *Node) OnScript(run func(s *engine.Speculation, request []byte) (reply []byte)) {
	n.replica.Service.OnScript(run)
}
