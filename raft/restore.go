package raft

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/logstore"
	"tercet.dev/tercet/wal"
)

// RestoreOptions describe a restore.
type RestoreOptions struct {
	// Dir is the new data directory, which must be empty or absent. Name is the new node's ID.
	Dir, Name string
	// Index and Term are the log position of the backup's checkpoint.
	Index, Term uint64
	// Copy writes and closes each of the Backup's files, which it obtains from create.
	Copy func(create func(name string) (io.WriteCloser, error)) error
	// Prepare, if set, can read the restored state and add files to Dir before the directory becomes startable.
	Prepare func(*engine.Engine) error
	// Commands are applied with the new cluster's first log entry, before any request.
	Commands []proto.Command
}

// Restore turns a Backup into the data directory of a new single-node cluster, and returns that cluster's ID. After an error
// the directory is empty again.
func Restore(o RestoreOptions) (clusterID string, err error) {
	if !validName(o.Name) {
		return "", fmt.Errorf("node id %q: use 1 to 64 letters, digits, - and _", o.Name)
	}
	clusterID = newClusterID()
	return clusterID, datadir.Create(o.Dir, o.Name, func(d *datadir.Dir) (err error) {
		eng, err := engine.Open(engine.Options{Dir: d.Join(datadir.StoreDirName), Shard: shard})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, eng.Close()) }()
		if err := installBackup(eng, o); err != nil {
			return err
		}
		if o.Prepare != nil {
			if err := o.Prepare(eng); err != nil {
				return err
			}
		}
		d.Identity.Previous, d.Identity.Cluster = eng.ClusterID(), clusterID
		return startLog(d, eng, o.Commands)
	})
}

// startLog creates a log that continues the engine's checkpoint with this node as the only member.
func startLog(d *datadir.Dir, eng *engine.Engine, commands []proto.Command) (err error) {
	w, err := wal.Open(wal.Options{Dir: d.Join(datadir.WALDirName), FS: d.FS, Prefill: -1})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	last := eng.Durable()
	config := hraft.DecodeConfiguration(last.Configuration)
	log, err := logstore.Open(logstore.Options{WAL: w, Shard: w.Shard(shard), Base: config, BaseIndex: last.ConfigurationIndex})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	if _, err := log.Reconcile(last.Index, last.Term); err != nil {
		return err
	}
	// The address here is a placeholder: the only member of a cluster corrects its own address when it starts.
	self := hraft.Server{ID: hraft.ServerID(d.Identity.ID()), Address: "restored:0"}
	return appendTakeover(log, eng, hraft.Log{Index: last.Index, Term: last.Term}, self, d.Identity.Cluster,
		countVoters(config), last.Index, commands...)
}

// installBackup installs the backup's checkpoint, replays the log entries that follow it, and checkpoints the result.
func installBackup(eng *engine.Engine, o RestoreOptions) error {
	in, err := eng.BeginInstall()
	if err != nil {
		return err
	}
	tailPath := filepath.Join(o.Dir, logTailName)
	err = o.Copy(func(name string) (io.WriteCloser, error) {
		if name == logTailName {
			return os.OpenFile(tailPath, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		}
		return in.Create(name)
	})
	if err == nil {
		err = in.Commit(proto.Meta{Index: o.Index, Term: o.Term})
	}
	if err == nil {
		err = eng.Reopen()
	}
	if err != nil {
		return err
	}
	tail, err := os.Open(tailPath)
	if err != nil {
		return err
	}
	if err := errors.Join(replayTail(eng, tail), tail.Close(), os.Remove(tailPath)); err != nil {
		return err
	}
	_, err = eng.Checkpoint()
	return err
}
