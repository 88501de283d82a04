package store

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/feature"
)

// wallLeadMax is how many milliseconds a stamp may be ahead of the agreed date before keys ignore it.
const wallLeadMax = 1000

// KeyTime converts a cluster time to key time, in which keys and hash fields expire. Unlike cluster
// time, it includes the cluster's downtime.
func (s *State) KeyTime(cluster int64) int64 { return cluster + s.Downtime }

// KeyWall returns the date with which absolute deadlines are compared at a stamp. One leader with a
// fast clock raises the wall time of all later stamps, which would make every such deadline a past one.
func (s *State) KeyWall(at proto.Stamp) int64 {
	agreed := at.Cluster + s.DateOffset
	if at.Wall > agreed+wallLeadMax && s.Level >= feature.Level6 && len(s.Members) > 1 {
		return agreed
	}
	return at.Wall
}
