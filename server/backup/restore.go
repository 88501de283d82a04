package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/nodecert"
	"tercet.dev/tercet/server/rehearsal"
)

// Restore makes dir, which must be empty, the data directory of a new single-node cluster with the backup's state. It
// returns the new cluster's ID. If the state holds a cluster CA, the node gets a certificate from it. An encrypted backup must be unlocked.
func Restore(ctx context.Context, s Store, m *Manifest, dir, node string, progress Progress) (clusterID string, err error) {
	return restore(ctx, s, m, progress, raft.RestoreOptions{
		Dir: dir, Name: node, Prepare: func(e *engine.Engine) error { return nodecert.IssueFromState(dir, node, e) },
	})
}

// ErrRehearsalOfCell refuses a rehearsal of a cell, which serves nothing without the other cells.
var ErrRehearsalOfCell = errors.New("--rehearsal cannot restore cells; restore them with --live, on a network that cannot reach production")

// RestoreRehearsal is Restore for a copy that must not act on production. The directory has its mark before a node can start from it.
func RestoreRehearsal(ctx context.Context, s Store, m *Manifest, dir, node string, progress Progress) (clusterID string, err error) {
	if m.Cell != nil {
		return "", ErrRehearsalOfCell
	}
	return restore(ctx, s, m, progress, raft.RestoreOptions{Dir: dir, Name: node, Prepare: func(e *engine.Engine) error {
		_, err := rehearsal.Token(dir)
		if err := errors.Join(err, rehearsal.Mark(dir)); err != nil {
			return err
		}
		return nodecert.IssueFromState(dir, node, e)
	}})
}

// restore completes the options with the backup.
func restore(ctx context.Context, s Store, m *Manifest, progress Progress, o raft.RestoreOptions) (clusterID string, err error) {
	if m.FeatureLevel > proto.LevelMax() {
		return "", fmt.Errorf("the backup needs feature level %d, and this release supports %d: use tercet %s or later", m.FeatureLevel, proto.LevelMax(), m.Version)
	}
	if m.Encryption != nil && m.decrypter == nil {
		return "", fmt.Errorf("%w: %s is encrypted, so it needs --identity", ErrIdentity, m.ID())
	}
	o.Index, o.Term = m.Index, m.Term
	o.Copy = func(create func(string) (io.WriteCloser, error)) error { return copyFiles(ctx, s, m, create, progress) }
	return raft.Restore(o)
}

func copyFiles(ctx context.Context, s Store, m *Manifest, create func(string) (io.WriteCloser, error), progress Progress) error {
	next, stop := iter.Pull(fetch(ctx, s, m.chunks()))
	defer stop()
	done, total := int64(0), m.Size()
	for _, f := range m.Files {
		w, err := create(f.Name)
		if err != nil {
			return err
		}
		for range f.Chunks {
			c, _ := next()
			if err = c.err; err == nil {
				_, err = w.Write(c.data)
			}
			if err != nil {
				break
			}
			done += int64(c.Size)
			progress(done, total)
		}
		if err := errors.Join(err, w.Close()); err != nil {
			return fmt.Errorf("restoring %s: %w", f.Name, err)
		}
	}
	return nil
}
