package clusterdir

import (
	"slices"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

// State says which procedure a directory is in.
//
//	      init            finish             replace
//	     ──────▶ Founding ──────▶  Running ◀─────────▶ Joining
//	                              │  ▲   ▲   finish
//	       restore (in any state) │  │   └──────────────────────┐
//	                              ▼  │ cancel                   │ finish, with a backup; cancel
//	                             Restoring ─────────────────▶ Restored
//	                                        finish, in sync
//
//	           init        renew, change   replace         restore         cancel
//	Founding   rewrites    refused         to Joining      to Restoring    refused
//	Running    no effect   write bundles   to Joining      to Restoring    refused
//	Joining    no effect   write bundles   stays           to Restoring    refused
//	Restoring  no effect   write bundles   stays           repeats         to the old nodes
//	Restored   no effect   write bundles   stays           to Restoring    to the old nodes
//
// A cancelled restore that began in Founding returns there.
//
// A change of settings is no state, because the directory cannot see which hosts have installed it. Every later bundle
// carries it, and ChangedSettings names it.
//
// The state is derived and not stored, so it also holds for what an earlier release or an interrupted command has left.
type State string

// The states.
const (
	// Founding means that the cluster is not known to have run, so its founding bundles may still be needed.
	Founding State = "founding"
	// Running means that no procedure is unfinished.
	Running State = "running"
	// Joining means that a node has a bundle to install, and has not been seen in sync since.
	Joining State = "joining"
	// Restoring means that the nodes are those of a restore, and their bundles are in use.
	Restoring State = "restoring"
	// Restored means that the restored cluster has been in sync, and is not known to have a backup.
	Restored State = "restored"
)

// State returns the directory's state.
func (d *Dir) State() State {
	switch {
	case d.Restore != nil && d.Has(foundingToken):
		return Restoring
	case d.Restore != nil:
		return Restored
	case !d.Finished && !slices.ContainsFunc(d.Nodes, func(n bundle.Node) bool { return n.Generation > 0 }):
		return Founding
	case slices.ContainsFunc(d.Nodes, d.Pending):
		return Joining
	}
	return Running
}

// InRestore reports whether a restore is unfinished, and so can be cancelled.
func (s State) InRestore() bool { return s == Restoring || s == Restored }
