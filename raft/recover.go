package raft

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/logstore"
	"tercet.dev/tercet/raft/internal/replica"
	"tercet.dev/tercet/wal"
	"tercet.dev/tercet/wal/disk"
)

// RecoverReport is what Recover did, or would do.
type RecoverReport struct {
	// Node is the node's identity. ClusterID is the new cluster's ID, or the old one in a dry run.
	Node, ClusterID string
	// Applied is the last entry known to be committed, and Last the last entry of the log. The entries between them are kept, though
	// they may never have been acknowledged.
	Applied, Last uint64
	// At is when the last entry of the log was appended.
	At time.Time
	// Lost names the members that are no longer part of the cluster.
	Lost []string
}

// Recover turns the stopped node in dir into a single-node cluster (decision 8). In a new term, it appends a configuration with only
// this node and an entry that sets a new cluster ID. All earlier entries are kept, even those not known to be committed, so nothing
// that this node holds is lost. The intended number of zones is unchanged (see Node.SetIntendedZones). The old cluster's nodes have a
// different cluster ID and cannot rejoin by themselves. Without force it is a dry run.
func Recover(dir string, force bool) (RecoverReport, error) {
	return recoverDir(disk.OS(), vfs.Default, dir, force)
}

// RecoverStandalone is Recover, but also takes a cell's node out of its installation for good. It
// then serves the messages that it stores, while the cell's other nodes keep running.
func RecoverStandalone(dir string, force bool) (RecoverReport, error) {
	leave := &proto.Document{Table: seal.IdentityTable, Key: seal.IdentityKey, Delete: true}
	return recoverDir(disk.OS(), vfs.Default, dir, force, leave)
}

// recoverDir implements Recover. The node applies the commands first before it serves anything.
func recoverDir(files disk.FS, store vfs.FS, dir string, force bool, first ...proto.Command) (report RecoverReport, err error) {
	ident, err := datadir.ReadIdentity(files, dir)
	if err != nil {
		return report, &StartError{Kind: ErrForeign, Message: fmt.Sprintf("%s is not the data directory of a node", dir), Cause: err}
	}
	d, err := datadir.Open(files, dir, ident.Name)
	if err != nil {
		return report, err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	defer func() { err = errors.Join(err, d.RestoreOwner()) }()
	self := d.Identity.ID()
	eng, err := engine.Open(engine.Options{Dir: d.Join(datadir.StoreDirName), FS: store, Shard: shard, Peers: integrity.Alone{}})
	if err != nil {
		if _, damaged := errors.AsType[*engine.CorruptError](err); damaged {
			err = damagedSurvivor("the store is damaged", err)
		}
		return report, err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	durable := eng.Durable()
	w, err := wal.Open(wal.Options{Dir: d.Join(datadir.WALDirName), FS: files, Prefill: -1,
		Covered: func(uint16) uint64 { return durable.Index }})
	if err != nil {
		if errors.Is(err, wal.ErrCorrupt) {
			err = damagedSurvivor("the write-ahead log is damaged", err)
		}
		return report, err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	var base hraft.Configuration
	if len(durable.Configuration) > 0 {
		base = hraft.DecodeConfiguration(durable.Configuration)
	}
	s := w.Shard(shard)
	log, err := logstore.Open(logstore.Options{WAL: w, Shard: s, Base: base, BaseIndex: durable.ConfigurationIndex})
	if err != nil {
		return report, damagedSurvivor("the log and the store are inconsistent", err)
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	if _, err := log.Reconcile(durable.Index, durable.Term); err != nil {
		return report, damagedSurvivor("the log and the store are inconsistent", err)
	}
	_, config := log.Configuration()
	addr := hraft.ServerAddress("")
	for _, m := range config.Servers {
		if proto.NodeID(m.ID) == self {
			addr = m.Address
			continue
		}
		report.Lost = append(report.Lost, datadir.NameOf(proto.NodeID(m.ID)))
	}
	report.Node, report.ClusterID = string(self), d.Identity.Cluster
	report.Applied = max(s.Committed(), durable.Index)
	var last hraft.Log
	last.Index, last.Term = durable.Index, durable.Term
	if s.Last() > 0 {
		if err := log.GetLog(s.Last(), &last); err != nil {
			return report, err
		}
	}
	report.Last, report.At = last.Index, last.AppendedAt
	report.Applied = min(report.Applied, report.Last)
	switch {
	case addr == "":
		return report, &StartError{Kind: ErrForeign, Message: fmt.Sprintf("%s is not a member of the configuration in its log", self),
			Remedy: "recover from another node's directory"}
	case d.Identity.Cluster == "":
		return report, &StartError{Kind: ErrForeign, Message: fmt.Sprintf("%s belongs to no cluster yet", dir), Remedy: "recover from another node's directory, or bootstrap a new cluster in a new one"}
	case !force:
		return report, nil
	}
	if err := files.Remove(d.Join(datadir.RemovedName)); err != nil && !errors.Is(err, disk.ErrNotExist) {
		return report, err
	}
	next := d.Identity
	next.Alone = false
	// Generate a new cluster ID, unless an earlier run of Recover already generated one that is still unused.
	if next.Previous == "" || len(report.Lost) > 0 {
		next.Previous, next.Cluster = next.Cluster, newClusterID()
	}
	// Write the identity first. After a crash, the old cluster's nodes then reject this one, and Recover can be run again.
	if err := d.SetIdentity(next); err != nil {
		return report, err
	}
	if err := files.Remove(d.Join(datadir.DivergedName)); err != nil && !errors.Is(err, disk.ErrNotExist) {
		return report, err
	}
	report.ClusterID = next.Cluster
	err = appendTakeover(log, eng, last, hraft.Server{ID: hraft.ServerID(self), Address: addr}, next.Cluster,
		countVoters(config), report.Applied, first...)
	if err != nil || len(first) == 0 {
		return report, err
	}
	// The only voter's disk has the entries. The next batch records their commit, for the replay.
	s.StageCommit(s.Last())
	term, err := log.GetUint64(replica.CurrentTerm)
	if err != nil {
		return report, err
	}
	return report, log.SetUint64(replica.CurrentTerm, term+1)
}

func countVoters(c hraft.Configuration) (voters int) {
	for _, s := range c.Servers {
		if s.Suffrage == hraft.Voter {
			voters++
		}
	}
	return voters
}

func newClusterID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never fails
	return hex.EncodeToString(b[:])
}

// appendTakeover appends, in a new term after last, the entries that make self the only member of a cluster with a new ID. voters is the
// old cluster's number of voters, which stays the number of zones that durability "all" requires.
func appendTakeover(log *logstore.Store, eng *engine.Engine, last hraft.Log, self hraft.Server, clusterID string, voters int,
	committed uint64, also ...proto.Command) error {
	current, err := log.GetUint64(replica.CurrentTerm)
	if err != nil {
		return err
	}
	term := max(current, last.Term) + 1
	if err := log.SetUint64(replica.CurrentTerm, term); err != nil {
		return err
	}
	reinit := &proto.Init{ClusterID: clusterID, Level: eng.Level(), ForceNew: true}
	var eb proto.EntryBuilder
	cmd := reinit.AppendTo(nil)
	eb.Reset(eng.Level(), eng.Stamp(), len(cmd)+proto.EntryOverhead)
	eb.Add(0, 0, 0, cmd)
	if voters > 1 {
		eb.Add(0, 0, 0, replica.KeepZones(voters).AppendTo(nil)) // record how many zones durability "all" requires, unless a number is recorded already
	}
	record := proto.Document{Table: seal.TakeoversTable, Key: clusterID, IfAbsent: true,
		Value: strconv.AppendUint(nil, committed, 10)}
	eb.Add(0, 0, 0, record.AppendTo(nil))
	for _, c := range also {
		eb.Add(0, 0, 0, c.AppendTo(nil))
	}
	now := time.Now()
	alone := hraft.Configuration{Servers: []hraft.Server{self}}
	return log.StoreLogs([]*hraft.Log{
		{Index: last.Index + 1, Term: term, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(alone), AppendedAt: now},
		{Index: last.Index + 2, Term: term, Type: hraft.LogCommand, Data: eb.Bytes(), AppendedAt: now},
	})
}

// damagedSurvivor turns a corruption error into a refusal to recover. It drops the usual remedy, replacing the node, because that
// needs the other nodes.
func damagedSurvivor(message string, err error) error {
	if c, ok := errors.AsType[*wal.CorruptionError](err); ok {
		bare := *c
		bare.Remedy = ""
		err = &bare
	} else if c, ok := errors.AsType[*engine.CorruptError](err); ok {
		bare := *c
		bare.Remedy = ""
		err = &bare
	}
	return &StartError{Kind: ErrDamaged, Message: message, Remedy: "recover from another node's directory, if one is left", Cause: err}
}
