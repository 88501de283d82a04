package settings

import (
	"maps"
	"slices"
)

// A DeploymentStatus is how a deployment of an application relates to the group of one route. Zero means that
// it has the route and is not pruned, or is unknown. The values are stored.
type DeploymentStatus byte

const (
	// Pruned is a pruned deployment that has the route.
	Pruned DeploymentStatus = 1 + iota
	// Elsewhere is a deployment that has only other routes for the topic.
	Elsewhere
	// Unrouted is a deployment that has no route for the topic.
	Unrouted
)

// A Roster is what a route's group knows of its application's deployments.
type Roster struct {
	// Statuses has no zero values.
	Statuses map[string]DeploymentStatus
	// Partial is set while the topic may have messages of deployments that predate the application's record.
	Partial bool
	// Sharing needs feature level 8, and implies Partial.
	Sharing Sharing
}

// Sharing says which messages of a topic another application takes, beyond those of the deployments in a roster. The values are stored.
type Sharing byte

const (
	// SharesUnknown is an application whose deployments no record names.
	SharesUnknown Sharing = 1 + iota
	// SharesUnpinned is such an application that also takes the messages without a deployment.
	SharesUnpinned
)

// rosterEntry is the entry of an override's Extra that holds its Roster, from feature level 7. Its number
// is 1, or 2 plus its Sharing if the roster is partial, and each name is a DeploymentStatus followed by a deployment.
const rosterEntry = "roster"

// WithRoster returns an override with another roster, or with nil without one.
func WithRoster(override Group, r *Roster) Group {
	var v Value
	if r != nil {
		v.N = 1
		if r.Partial {
			v.N = 2 + uint64(r.Sharing)
		}
		for _, name := range slices.Sorted(maps.Keys(r.Statuses)) {
			v.Names = append(v.Names, string([]byte{byte(r.Statuses[name])})+name)
		}
	}
	override.Extra = override.Extra.with(rosterEntry, v)
	return override
}

// RosterOf returns an override's roster, or nil. It skips malformed names.
func RosterOf(override *Group) *Roster {
	v := override.Extra.Get(rosterEntry)
	if v.N == 0 {
		return nil
	}
	r := &Roster{Statuses: make(map[string]DeploymentStatus, len(v.Names)), Partial: v.N >= 2}
	if r.Partial {
		r.Sharing = Sharing(v.N - 2)
	}
	for _, name := range v.Names {
		if len(name) > 1 && name[0] != 0 && DeploymentStatus(name[0]) <= Unrouted {
			r.Statuses[name[1:]] = DeploymentStatus(name[0])
		}
	}
	return r
}

// OnlyRoster reports whether an override belongs to a route without subscriptions.
func OnlyRoster(override *Group) bool {
	return override.Extra.Get(rosterEntry).N > 0 && len(override.Extra.Get(subscribersEntry).Names) == 0
}

// Equal reports whether two rosters, which may be nil, are the same.
func (r *Roster) Equal(other *Roster) bool {
	if r == nil || other == nil {
		return r == other
	}
	return r.Partial == other.Partial && r.Sharing == other.Sharing && maps.Equal(r.Statuses, other.Statuses)
}
