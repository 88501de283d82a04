// Package directory holds what a node knows about the other nodes outside the Raft log: their status messages, invitations to join,
// and which of them refuse connections.
package directory

import (
	"cmp"
	"encoding/json"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/raft/internal/catchup"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// Status is the status message that a node sends the others twice a second. Raft does not depend on it. The leader uses the free space
// to reject publishes before a disk fills, and the zones to keep one voter in each.
type Status struct {
	ID      proto.NodeID `json:"id"`
	Zone    string       `json:"zone"`
	Peer    string       `json:"peer,omitempty"`
	HTTP    string       `json:"http,omitempty"`
	Valkey  string       `json:"valkey,omitempty"`
	Version string       `json:"version,omitempty"`
	// Sentinel is the address of the separate Sentinel port.
	Sentinel string `json:"sentinel,omitempty"`
	// Free and Reserve are the free space and the reserve of the data directory's file system, in bytes.
	Free    int64  `json:"free,omitempty"`
	Reserve int64  `json:"reserve,omitempty"`
	Applied uint64 `json:"applied,omitempty"`
	// Memory is zero if the node watches no limit.
	Memory headroom.Status `json:"memory,omitzero"`
	// SnapshotShort is how many more free bytes the node needs for the snapshot that it has refused.
	SnapshotShort int64 `json:"snapshotShort,omitempty"`
	// Install is the snapshot that the node is installing.
	Install catchup.Install `json:"install,omitzero"`
	// CatchUps has the progress of the members that are not in sync. Only the leader sets it.
	CatchUps map[proto.NodeID]progress.CatchUp `json:"catchUps,omitempty"`
	// Pinning names a transfer for which the node keeps files.
	Pinning string `json:"pinning,omitempty"`
	// SnapshotDelta asks for snapshots that send only the rows in which the node differs.
	SnapshotDelta bool `json:"snapshotDelta,omitempty"`
	// Leads is the term in which the node is serving as leader, or 0 if it is not.
	Leads uint64 `json:"leads,omitempty"`
	// Stalled is set if an fsync of the node's log has been pending for too long.
	Stalled bool `json:"stalled,omitempty"`
	// Syncs is nil if the node's settings keep slow zones in sync, and from releases up to 0.10.0.
	Syncs *insync.Syncs `json:"syncs,omitempty"`
	// SlowZone is set only by the leader.
	SlowZone insync.SlowZone `json:"slowZone,omitzero"`
	// Draining says that the node is about to stop.
	Draining bool `json:"draining,omitempty"`
	// Clock is the cluster time when the status was created. Only the leader sets it.
	Clock int64 `json:"clock,omitempty"`
	// Level is the highest feature level that the node supports, or nil if unknown.
	Level *uint32 `json:"level,omitempty"`
	// Expected maps the names that an operator has invited (AddMember, ReplaceMember) to each invitation's expiry in Unix seconds. It is
	// sent with every status, so that a new leader knows them.
	Expected map[string]int64 `json:"expected,omitempty"`
	// Connected has the addresses of the members that the node is connected to.
	Connected map[proto.NodeID]string `json:"connected,omitempty"`
	// Points are the hashes by which the receiver compares the two replicas.
	Points []divergence.Point `json:"points,omitempty"`
	// Diverged is the reason for which the node has stopped as diverged. PutDiverged sets it.
	Diverged string `json:"diverged,omitempty"`
	// Rebuild is the node's unfinished rebuild.
	Rebuild repairlog.Rebuild `json:"rebuild,omitzero"`
}

// LevelKnown reports whether the node has reported its feature level.
func (c *Status) LevelKnown() bool { return c.Level != nil }

// InvitationLife is how long an operator's invitation stays valid.
const InvitationLife = 24 * time.Hour

// statusAgeMax is the age after which a status message's Leads, Stalled, Syncs and Draining fields are ignored.
const statusAgeMax = 1500 * time.Millisecond

// Directory holds the latest status of each node. Zones, addresses and invitations are saved in members.json across restarts.
type Directory struct {
	fs   disk.FS
	path string

	mu       sync.Mutex
	statuses map[proto.NodeID]statusAt
	// expected maps the names that an operator has invited to the invitations' expiry times.
	expected map[string]time.Time
	// reached has the address at which each node last accepted a connection.
	reached map[proto.NodeID]string
	dirty   bool

	refusing sync.Map // set of proto.NodeID whose ports refused the last redial
	disks    atomic.Pointer[Disks]
}

type statusAt struct {
	Status
	at time.Time
}

// directoryFile is the content of members.json. Package memberfile reads it too.
type directoryFile struct {
	Statuses []Status                `json:"cards"`
	Reached  map[proto.NodeID]string `json:"reached,omitempty"`
	Expected map[string]int64        `json:"expected,omitempty"`
}

// Open loads the other nodes' details from members.json. If the file is missing or damaged, no nodes are known.
func Open(d *datadir.Dir) *Directory {
	dir := &Directory{fs: d.FS, path: d.Join(datadir.MembersName), reached: make(map[proto.NodeID]string),
		statuses: make(map[proto.NodeID]statusAt), expected: make(map[string]time.Time)}
	var f directoryFile
	if raw, err := smallfile.Read(d.FS, dir.path); err == nil && json.Unmarshal(raw, &f) == nil {
		maps.Copy(dir.reached, f.Reached)
		for _, c := range f.Statuses {
			dir.statuses[c.ID] = statusAt{Status: c}
		}
		for name, until := range f.Expected {
			dir.expected[name] = time.Unix(until, 0)
		}
	}
	return dir
}

// Put records a node's status message, and merges the join invitations that it carries.
func (d *Directory) Put(c Status, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.statuses[c.ID]
	if old.Diverged != "" && now.Sub(old.at) < statusAgeMax {
		return // the message was sent before the node stopped
	}
	if old.Diverged != c.Diverged || old.Zone != c.Zone || old.HTTP != c.HTTP || old.Peer != c.Peer || old.Valkey != c.Valkey ||
		old.Sentinel != c.Sentinel || old.Memory.Limit != c.Memory.Limit {
		d.dirty = true
	}
	d.statuses[c.ID] = statusAt{Status: c, at: now}
	for name, until := range c.Expected {
		if t := time.Unix(until, 0); t.After(d.expected[name]) {
			d.expected[name] = t
			d.dirty = true
		}
	}
}

// PutDiverged records that a node has stopped as diverged, until it sends status messages again.
func (d *Directory) PutDiverged(id proto.NodeID, reason string, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.statuses[id]
	c.ID, c.Diverged, c.Leads, c.at = id, reason, 0, now
	d.statuses[id], d.dirty = c, true
}

// PutRebuild records the state of a node's rebuild, until it sends status messages again.
func (d *Directory) PutRebuild(id proto.NodeID, r repairlog.Rebuild) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.statuses[id]
	c.ID, c.Rebuild = id, r
	d.statuses[id] = c
}

// PutLevel records the highest feature level that a node reported in a bootstrap or join request.
func (d *Directory) PutLevel(id proto.NodeID, level *uint32) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.statuses[id]
	c.ID, c.Level = id, level
	d.statuses[id] = c
}

// Get returns a node's latest status and its arrival time, which is zero if it was loaded from members.json.
func (d *Directory) Get(id proto.NodeID) (Status, time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.statuses[id]
	return c.Status, c.at
}

// Addresses returns the peer addresses of the known nodes, except those of the given name.
func (d *Directory) Addresses(except string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var addrs []string
	for id, c := range d.statuses {
		if c.Peer != "" && datadir.NameOf(id) != except {
			addrs = append(addrs, c.Peer)
		}
	}
	return addrs
}

// Leader returns the node with the highest term among those that recently reported being the leader.
func (d *Directory) Leader(now time.Time) (id proto.NodeID, term uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.statuses {
		if c.Leads > term && !c.at.IsZero() && now.Sub(c.at) < statusAgeMax {
			id, term = c.ID, c.Leads
		}
	}
	return id, term
}

// Stalled reports whether a node recently reported that its disk is stalled.
func (d *Directory) Stalled(id proto.NodeID, now time.Time) bool {
	c, at := d.Get(id)
	return c.Stalled && now.Sub(at) < statusAgeMax
}

// Disk returns what a node recently reported of its syncs.
func (d *Directory) Disk(id proto.NodeID, now time.Time) insync.Disk {
	c, at := d.Get(id)
	if now.Sub(at) >= statusAgeMax {
		return insync.Disk{}
	}
	return insync.DiskOf(c.Syncs)
}

// Zone returns a node's zone, or its name if the zone is unknown.
func (d *Directory) Zone(id proto.NodeID) string {
	c, _ := d.Get(id)
	return cmp.Or(c.Zone, datadir.NameOf(id))
}

// Invite lets a node of this name join.
func (d *Directory) Invite(name string, until time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.expected[name] = until
	d.dirty = true
}

// Uninvite removes an invitation to join the cluster that has been used.
func (d *Directory) Uninvite(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, ok := d.expected[name]; ok {
		delete(d.expected, name)
		d.dirty = true
	}
}

// Invited reports whether a node of this name may join.
func (d *Directory) Invited(name string, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now.Before(d.expected[name])
}

// Invitations returns the unexpired invitations, for this node's status message.
func (d *Directory) Invitations(now time.Time) map[string]int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	out := make(map[string]int64)
	for name, until := range d.expected {
		if now.Before(until) {
			out[name] = until.Unix()
		}
	}
	return out
}

// Save writes members.json if its content has changed. keep selects the nodes to retain, and is called with d's mutex held.
func (d *Directory) Save(keep func(id proto.NodeID, heard bool) bool) error {
	d.mu.Lock()
	if !d.dirty {
		d.mu.Unlock()
		return nil
	}
	d.dirty = false
	f := directoryFile{Expected: make(map[string]int64)}
	for id, c := range d.statuses {
		if !keep(id, !c.at.IsZero()) {
			delete(d.statuses, id)
			delete(d.reached, id)
			continue
		}
		f.Statuses = append(f.Statuses, Status{ID: c.ID, Zone: c.Zone, Peer: c.Peer, HTTP: c.HTTP, Valkey: c.Valkey, Diverged: c.Diverged,
			Sentinel: c.Sentinel, Memory: c.Memory})
	}
	for name, until := range d.expected {
		f.Expected[name] = until.Unix()
	}
	f.Reached = maps.Clone(d.reached)
	d.mu.Unlock()
	raw, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return err
	}
	return smallfile.Write(d.fs, d.path, append(raw, '\n'))
}

// SetRefusing records whether a node's port refused the last redial.
func (d *Directory) SetRefusing(id proto.NodeID, refusing bool) {
	if refusing {
		d.refusing.Store(id, struct{}{})
	} else {
		d.refusing.Delete(id)
	}
}

// Refusing reports whether a node's port refused the last redial.
func (d *Directory) Refusing(id proto.NodeID) bool {
	_, ok := d.refusing.Load(id)
	return ok
}

// Stays reports whether a node can be counted on: it is neither known to be down nor about to stop.
func (d *Directory) Stays(id proto.NodeID) bool {
	c, at := d.Get(id)
	return !d.Refusing(id) && (!c.Draining || time.Since(at) >= statusAgeMax)
}

// Touch makes the next Save write members.json even if nothing has changed.
func (d *Directory) Touch() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.dirty = true
}
