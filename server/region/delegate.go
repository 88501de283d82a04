package region

import (
	"context"
	"fmt"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// A leader that is cut off from the home has a follower run its relocation passes.

// relocateSubject asks for one pass. The question is the region, and the answer the pass's error, if any.
const relocateSubject = "relocate"

// delegateAfter is how long a follower leaves the leader to notice the end of an outage.
const delegateAfter = 4 * time.Second

// delegate offers a pass to each follower in turn, and waits for the first that accepts.
func (n *Neighbour) delegate(ctx context.Context) (ran bool, _ error) {
	node := n.router.node
	if b, err := n.backlog(node.StaleQuery); err != nil || b.waiting == 0 {
		return false, nil
	}
	for _, member := range node.Status().Nodes {
		if failure, err := node.AskMember(ctx, member.ID, relocateSubject, []byte(n.Region)); len(failure) > 0 {
			return true, fmt.Errorf("node %s: %s", member.ID, failure)
		} else if err == nil {
			return true, nil
		}
	}
	return false, nil
}

func (r *Router) answerRelocate(region []byte) ([]byte, error) {
	n, e := r.Neighbour(string(region))
	if e != nil || !n.respondsFor(delegateAfter) {
		return nil, errDown
	}
	result := make(chan error)
	select {
	case n.delegated <- result:
	default:
		return nil, errs.Of(errs.Overloaded)
	}
	if err := <-result; err != nil {
		return []byte(err.Error()), nil
	}
	return nil, nil
}

// relocateForLeader runs the passes that the leader delegates, until ctx ends.
func (n *Neighbour) relocateForLeader(ctx context.Context) {
	for order := newDueOrder(); ctx.Err() == nil; {
		select {
		case result := <-n.delegated:
			result <- (&pass{Neighbour: n, order: order, follower: true}).run(ctx)
		case <-time.After(idleWait):
			order.forget()
		case <-ctx.Done():
		}
	}
}
