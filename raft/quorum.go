package raft

import (
	"fmt"
	"slices"
	"strings"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/replica"
)

// Health summarises whether the cluster can serve, as one node sees it.
type Health string

// The states of a cluster.
const (
	// Healthy: there is a leader, and every intended zone is reachable, in sync and above its disk reserve.
	Healthy Health = "ok"
	// Degraded: there is a leader, but a zone is missing, unreachable, slow or not in sync, replicas have diverged, or a
	// full disk stops publishes.
	Degraded Health = "degraded"
	// Electing: a majority of the voters is reachable and has no leader yet.
	Electing Health = "electing"
	// NoQuorum: this node cannot reach a majority of the voters.
	NoQuorum Health = "no_quorum"
)

// unreachableAfter is how long a member may be silent before it counts as unreachable: four exchanges of node status.
const unreachableAfter = 4 * exchangeEvery

const noQuorumRemedy = "start the unreachable nodes or repair the network; if their data is lost for good, " +
	"stop this node and run: tercet cluster recover --data DIR"

// quorumView is which members one node can reach at one moment.
type quorumView struct {
	voters int
	// unreachable lists the unreachable members, and lostVoters the names of the voters among them.
	unreachable []proto.NodeID
	lostVoters  []string
	// cutOff describes each joining member that this node cannot connect to.
	cutOff []string
	// leader is the known leader if it is reachable.
	leader proto.NodeID
	// explained counts the members that are not in sync for a reason that has its own hint. joining is
	// replica.Replica.Joining. Only Status sets them.
	explained int
	joining   []string
}

func (n *Node) quorum() quorumView {
	var q quorumView
	now := n.now()
	for _, s := range n.replica.Configuration().Servers {
		id := proto.NodeID(s.ID)
		lost := id != n.id && (n.directory.Refusing(id) || now.Sub(n.replica.LastHeard(id)) > unreachableAfter)
		if lost {
			q.unreachable = append(q.unreachable, id)
		}
		if s.Suffrage != hraft.Voter {
			if err := n.connectionFailure(id); err != nil {
				q.cutOff = append(q.cutOff, fmt.Sprintf("%s is joining, but %s cannot connect to it at %s (%v)",
					datadir.NameOf(id), n.cfg.Name, n.addressOf(s), err))
			}
			continue
		}
		q.voters++
		if lost {
			q.lostVoters = append(q.lostVoters, datadir.NameOf(id))
		}
	}
	slices.Sort(q.lostVoters)
	// Report a leader only if it is reachable. If this node is the leader but has no majority, it is about to step down and is not reported
	// either.
	if id := n.replica.RaftLeader(); !slices.Contains(q.unreachable, id) && (id != n.id || q.majority()) {
		q.leader = id
	}
	return q
}

// connectionFailure returns why this node has no connection to another member, or nil.
func (n *Node) connectionFailure(id proto.NodeID) error {
	link, err := n.mesh.Link(peerID(id), peer.Control)
	if err != nil {
		return nil // it is this node, or has only just been added
	}
	return link.Failure()
}

// HasQuorum is false if Status would report NoQuorum. Unlike Status, it does not wait while a snapshot is installed.
func (n *Node) HasQuorum() bool { return !n.quorum().lost() }

func (q quorumView) reachable() int { return q.voters - len(q.lostVoters) }

func (q quorumView) majority() bool { return q.reachable() > q.voters/2 }

// lost reports whether the cluster cannot elect a leader. A joining node that has no configuration yet cannot tell.
func (q quorumView) lost() bool { return q.leader == "" && q.voters > 0 && !q.majority() }

func (q quorumView) String() string {
	return fmt.Sprintf("no quorum: %d of %d voters reachable, %d needed (unreachable: %s)",
		q.reachable(), q.voters, q.voters/2+1, strings.Join(q.lostVoters, ", "))
}

// health classifies the cluster and says what to do about it.
func (q quorumView) health(inSync, intended int) (Health, string) {
	switch {
	case q.lost():
		return NoQuorum, q.String() + "; " + noQuorumRemedy
	case q.leader == "":
		return Electing, "a leader election is in progress; it usually takes up to two seconds"
	case len(q.lostVoters) > 0:
		return Degraded, "unreachable: " + strings.Join(q.lostVoters, ", ") +
			"; start the node, or if its data is lost run: " + shell.Command("tercet cluster replace %s", q.lostVoters[0]) +
			"; or, if the cluster was set up from a directory: " + shell.Command("tercet cluster replace %s --dir DIR", q.lostVoters[0])
	case q.voters < intended && len(q.cutOff) > 0:
		return Degraded, strings.Join(q.cutOff, "; ") + "; check that it runs, and open that port to the other nodes"
	case q.voters < intended:
		return Degraded, replica.MissingZones(q.voters, intended, q.joining)
	case inSync < intended && inSync+q.explained >= intended:
		return Degraded, ""
	case inSync < intended:
		return Degraded, fmt.Sprintf("%d of %d zones are in sync; a node returns to the in-sync set when it has kept up for 2 s, or up to 60 s after repeated drop-outs", inSync, intended)
	}
	return Healthy, ""
}

// lacksLeader reports whether a request failed only because it reached no leader, so that it can be retried after an election.
func lacksLeader(err error) bool {
	code := errs.CodeOf(err)
	return code == errs.NoLeader || code == errs.NotLeader
}

// explain changes an error that suggests waiting for an election into one that reports the lost quorum, if too few voters are reachable to
// elect a leader.
func (n *Node) explain(e *errs.Error) *errs.Error {
	if !lacksLeader(e) {
		return e
	}
	q := n.quorum()
	if !q.lost() {
		return e
	}
	return &errs.Error{Code: errs.NoLeader, Message: q.String(), Hint: noQuorumRemedy, RetryAfter: e.RetryAfter}
}
