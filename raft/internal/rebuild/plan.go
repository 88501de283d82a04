// Package rebuild repairs a node whose store or write-ahead log is damaged. It runs before Raft starts. A damaged store is replaced by
// another node's snapshot; a node with a damaged log has its incarnation removed and joins again. DESIGN.md has the safety argument.
package rebuild

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/logstore"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

const (
	// planName is the file that holds the Plan.
	planName = "rebuild.json"
	// stagingName is the directory that receives the new store.
	stagingName = datadir.StoreDirName + ".new"
	// A set-aside directory is named asidePrefix, the time in asideLayout, "-", and its former name.
	asidePrefix = "damaged-"
	asideLayout = "20060102T150405.000Z"

	// asideLife is how long set-aside directories are kept while the disk has room.
	asideLife = 24 * time.Hour
)

// Plan is the durable state of a repair in progress.
type Plan struct {
	// Repair describes the damage, and is saved as the record of the repair. Its Time is set when the repair commits; after that, Resume
	// only has to finish renaming the directories.
	repairlog.Repair
	// Requested is set before the node first asks for the removal of its incarnation.
	Requested bool `json:"requested,omitempty"`
	// Process is set if a start found the damage, and identifies that start's process.
	Process string `json:"process,omitempty"`
	// Volumes names those of the store and the log that are mount points or symbolic links.
	Volumes []string `json:"volumes,omitempty"`
	// Identity is the new identity of a node that rejoins.
	Identity *datadir.Identity `json:"identity,omitempty"`
}

// Diagnose returns the plan that repairs the damage that err reports, or nil for any other error, such as a failed write.
func Diagnose(d *datadir.Dir, err error) *Plan {
	p := &Plan{Kind: repairlog.Store, File: d.Join(datadir.StoreDirName)}
	if c, ok := errors.AsType[*wal.CorruptionError](err); ok {
		bare := *c
		bare.Remedy = ""
		p.Kind, p.File, p.Detail = repairlog.Log, c.File, bare.Error()
	} else if c, ok := errors.AsType[*engine.CorruptError](err); ok {
		p.File, p.Detail = c.File, c.File+": "+c.Detail
	} else if errors.Is(err, logstore.ErrGap) {
		p.Detail = logstore.ErrGap.Error()
	} else if pebble.IsCorruptionError(err) {
		p.Detail = err.Error()
	} else {
		return nil
	}
	return p
}

// process distinguishes this process from earlier ones, which may have had the same PID.
var process = rand.Text()

// FoundAtStart limits a plan to this process until it has changed something. Another start finds the
// damage again, unless an operator has put the files back.
func (p *Plan) FoundAtStart() { p.Process = process }

// Save writes the plan, so that the next start carries it out.
func (p *Plan) Save(d *datadir.Dir) error {
	raw, err := json.MarshalIndent(p, "", "  ")
	if err != nil {
		return err
	}
	return smallfile.Write(d.FS, d.Join(planName), append(raw, '\n'))
}

// Resume completes a repair that has passed its commit point, and returns the plan of one that has not, or nil. It must run before the
// log or the store is opened. An unreadable plan is discarded: the damage is then found again.
func Resume(d *datadir.Dir) (*Plan, error) {
	raw, err := smallfile.Read(d.FS, d.Join(planName))
	if errors.Is(err, disk.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	p := new(Plan)
	switch {
	case json.Unmarshal(raw, p) != nil, p.Kind != repairlog.Store && p.Kind != repairlog.Log:
		return nil, discard(d)
	case p.Time.IsZero() && !p.Requested && p.Process != "" && p.Process != process:
		return nil, discard(d)
	case p.Time.IsZero():
		return p, nil
	}
	return nil, p.finish(d)
}

// discard deletes the staging directory and the plan.
func discard(d *datadir.Dir) error {
	for _, home := range homes {
		if err := os.RemoveAll(filepath.Join(d.Join(home), stagingName)); err != nil {
			return err
		}
	}
	if err := d.FS.Remove(d.Join(planName)); err != nil {
		return err
	}
	return d.FS.SyncDir(d.Join("."))
}

// commit passes the commit point and completes the repair.
func (p *Plan) commit(d *datadir.Dir) error {
	p.Time = time.Now().UTC()
	if err := p.Save(d); err != nil {
		return err
	}
	return p.finish(d)
}

// finish moves the damaged directories aside, activates the new store or identity, and records the repair. It is idempotent.
func (p *Plan) finish(d *datadir.Dir) error {
	replace := p.replaceStore
	if p.Identity != nil {
		replace = p.replaceIdentity
	}
	if err := replace(d); err != nil {
		return err
	}
	if !slices.ContainsFunc(d.Repairs.Record().Repairs, func(r repairlog.Repair) bool { return r.Time.Equal(p.Time) }) {
		if err := d.Repairs.Add(p.Repair); err != nil {
			return err
		}
	}
	return discard(d)
}

// replaceIdentity sets the store and the log aside, and writes the new identity.
func (p *Plan) replaceIdentity(d *datadir.Dir) error {
	for _, path := range spareSegments(d.Join(datadir.WALDirName)) {
		if err := d.FS.Remove(path); err != nil {
			return err
		}
	}
	for _, name := range []string{datadir.StoreDirName, datadir.WALDirName} {
		if err := p.setAside(d, name); err != nil {
			return err
		}
	}
	return d.SetIdentity(*p.Identity)
}

// Sweep deletes the set-aside directories that are older than asideLife, or all of them if the disk is low on space, and returns their
// names. It keeps the packs of lost messages, as lost-TIME. Call it only while the node is in the in-sync set.
func Sweep(d *datadir.Dir, now time.Time, low bool) (deleted []string, err error) {
	for _, path := range asides(d, "*") {
		home, name := filepath.Split(path)
		rest, ok := strings.CutPrefix(name, asidePrefix)
		stamp, _, _ := strings.Cut(rest, "-")
		if at, err := time.Parse(asideLayout, stamp); !ok || err != nil || !low && now.Sub(at) < asideLife {
			continue
		}
		switch err := d.FS.Rename(filepath.Join(path, integrity.LostDir), filepath.Join(home, integrity.LostDir+"-"+stamp)); {
		case errors.Is(err, disk.ErrNotExist):
		case err != nil:
			return deleted, err
		default:
			if err := d.FS.SyncDir(home); err != nil {
				return deleted, err
			}
		}
		if err := os.RemoveAll(path); err != nil {
			return deleted, err
		}
		deleted = append(deleted, name)
	}
	return deleted, nil
}
