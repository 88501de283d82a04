package raft

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/pin"
	"tercet.dev/tercet/raft/internal/replica"
)

// logTailName is the file of a backup that holds the log entries after its checkpoint. The engine writes some rows while it
// applies an entry, so a checkpoint can contain rows of later entries and is consistent only once those are replayed. The
// file is a sequence of tailHeader and entry data.
const logTailName = "LOG-TAIL"

// tailHeader precedes the data of an entry in the log tail, little-endian.
type tailHeader struct {
	Index, Term uint64
	Type        hraft.LogType
	Size        uint32
}

// Backup is a consistent copy of a node's state: hard links to a checkpoint, and the log entries after it. It holds on to
// that disk space until Close, or until it is not read for 10 s while the disk is close to its reserve.
// Reads then fail.
type Backup struct {
	// Index and Term identify the checkpoint.
	Index, Term uint64
	// Files are the files that Restore needs.
	Files []engine.ExportFile

	export *engine.Export
	tail   *os.File
	pin    *pin.Pin
	yield  func()
}

// Backup returns a copy of the state that includes everything acknowledged before the call. It works on any member while
// there is a quorum, and does not pause the node. At most one Backup of a node may be open at a time.
//
// It first reads and checks the whole store, and repairs it if Config.Repair is set. If damage remains, the error matches ErrDamaged.
func (n *Node) Backup(ctx context.Context) (*Backup, error) {
	if err := n.scrubber.VerifyStore(ctx); err != nil {
		return nil, err
	}
	x, err := n.replica.Engine.ExportBackup()
	if err != nil {
		return nil, err
	}
	b := &Backup{Index: x.Meta.Index, Term: x.Meta.Term, Files: slices.Clone(x.Files), export: x}
	b.yield = func() { n.yieldDisk(ctx) }
	if err := n.copyTail(ctx, b); err != nil {
		return nil, errors.Join(err, b.release())
	}
	b.pin = n.replica.Pins().Add("backup", pin.Timeouts{LowDisk: replica.LowDiskTimeout}, b.release)
	return b, nil
}

// copyTail proposes an empty entry, and copies the log from the checkpoint up to it into the backup. That entry follows every acknowledged
// entry, and every entry that has rows in the checkpoint.
func (n *Node) copyTail(ctx context.Context, b *Backup) error {
	barrier, err := n.Propose(ctx, Proposal{Command: (&proto.Tick{}).AppendTo(nil)})
	if errs.CodeOf(err) == errs.OutcomeUnknown {
		err = errs.Of(errs.NoLeader).With(err) // the command that failed was an empty one (Tick), so the caller can safely retry
	}
	if err == nil {
		err = n.replica.WaitApplied(ctx, barrier.Index)
	}
	if err != nil {
		return err
	}
	if b.tail, err = anonymousFile(n.cfg.Dir); err != nil {
		return err
	}
	w := bufio.NewWriter(b.tail)
	for index := b.Index + 1; index <= barrier.Index; index++ {
		var e hraft.Log
		if err := n.replica.Log.GetLog(index, &e); err != nil {
			return errs.New(errs.Overloaded, "this node is too far behind the leader to take a backup").With(err)
		}
		_ = binary.Write(w, binary.LittleEndian, tailHeader{e.Index, e.Term, e.Type, uint32(len(e.Data))}) // w.Flush reports errors
		_, _ = w.Write(e.Data)
	}
	if err := w.Flush(); err != nil {
		return fmt.Errorf("copying the log for a backup: %w", err)
	}
	size, err := b.tail.Seek(0, io.SeekCurrent)
	b.Files = append(b.Files, engine.ExportFile{Name: logTailName, Size: size})
	return err
}

// anonymousFile creates a file in dir that disappears when it is closed.
func anonymousFile(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "backup-*")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Open opens one of Files.
func (b *Backup) Open(name string) (io.ReadCloser, error) {
	f := backupFile{pin: b.pin, yield: b.yield}
	err := b.pin.Use(func() (err error) {
		if name == logTailName {
			f.ReadCloser = io.NopCloser(io.NewSectionReader(b.tail, 0, b.Files[len(b.Files)-1].Size))
		} else {
			f.ReadCloser, err = b.export.Open(name)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return f, nil
}

// backupFile counts each read as progress.
type backupFile struct {
	io.ReadCloser
	pin   *pin.Pin
	yield func()
}

func (f backupFile) Read(p []byte) (n int, err error) {
	f.yield()
	err = f.pin.Use(func() error {
		n, err = f.ReadCloser.Read(p)
		return err
	})
	return n, err
}

// Close releases the copy.
func (b *Backup) Close() error { return b.pin.Close() }

func (b *Backup) release() error {
	if b.tail != nil {
		b.tail.Close()
	}
	return b.export.Close()
}

// replayTail applies the log entries that a backup holds after its checkpoint.
func replayTail(eng *engine.Engine, tail io.Reader) error {
	r := bufio.NewReader(tail)
	var fx proto.Effects
	for {
		var h tailHeader
		if err := binary.Read(r, binary.LittleEndian, &h); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("reading %s: %w", logTailName, err)
		}
		data := make([]byte, h.Size)
		_, err := io.ReadFull(r, data)
		switch {
		case err != nil:
		case h.Type == hraft.LogCommand:
			_, err = eng.Apply(h.Index, h.Term, data, nil, &fx)
		case h.Type == hraft.LogConfiguration:
			err = eng.ApplyConfiguration(h.Index, h.Term, data, replica.Members(hraft.DecodeConfiguration(data)), &fx)
		default:
			err = eng.ApplyEmpty(h.Index, h.Term)
		}
		if err != nil {
			return fmt.Errorf("replaying entry %d of %s: %w", h.Index, logTailName, err)
		}
	}
}
