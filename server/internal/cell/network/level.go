package network

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/errs"
)

// Level returns the feature level of this node's cell. The node may lag, but no leader serves below feature.Oldest.
func (n *Network) Level() uint32 { return max(n.node.FeatureLevel(), feature.Oldest) }

// checkLevel refuses a node of a cell that an earlier release still runs below feature.Oldest, and which would
// therefore apply commands by other rules. Each of the two cells then counts the other as down.
func checkLevel(m *Member, s *Status) error {
	if s.Level >= feature.Oldest {
		return nil
	}
	return errs.New(errs.CellUnavailable, "cell %d is at feature level %d, and upgraded cells need %d: "+
		"stop all its nodes, upgrade them and start them", m.ID, s.Level, feature.Oldest)
}
