package rebuild

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/repairlog"
)

// This file checks that a repair can finish, before the node gives up anything for it.

// Check returns the name of a member from which a running node could carry out a plan, or the
// obstacle. logFirst and term describe the node's log.
func Check(ctx context.Context, o Options, p *Plan, logFirst, term uint64) (source string, err error) {
	r := &repair{Options: o, plan: p, tablesIntact: p.Kind == repairlog.Log}
	if err := r.checkNode(); err != nil {
		return "", err
	}
	peers, err := r.Cluster.Survey(ctx)
	if err != nil {
		return "", err
	}
	if p.Kind == repairlog.Log {
		return r.checkRejoin(ctx, peers)
	}
	source, size, err := r.findSource(ctx, peers, request{LogFirst: logFirst, Term: term})
	if err != nil {
		return "", err
	}
	return source, r.checkRoom(size, 0)
}

// checkNode checks what does not depend on other nodes, and puts the layout in the plan.
func (r *repair) checkNode() (err error) {
	pending := repairlog.Repair{Kind: r.plan.Kind, Time: time.Now()}
	if err := repairlog.CheckDisk(append(slices.Clip(r.Dir.Repairs.Record().Repairs), pending), pending.Time); err != nil {
		return err
	}
	if r.Dir.Identity.Cluster == "" {
		return errors.New("this node has not finished joining a cluster")
	}
	r.plan.Volumes, err = findVolumes(r.Dir)
	return err
}

// checkRejoin checks that a new incarnation would get a snapshot, and have room for it and a log.
func (r *repair) checkRejoin(ctx context.Context, peers []Peer) (source string, err error) {
	source, size, err := r.findSource(ctx, peers, request{LogFirst: 1})
	if err != nil {
		return "", err
	}
	log := 2 * r.WAL.SegmentSize
	for _, path := range spareSegments(r.WAL.Dir) {
		if info, err := os.Stat(path); err == nil {
			log -= info.Size()
		}
	}
	return source, r.checkRoom(size, log)
}

// treeBytes returns the size of the readable files below a directory whose names have a suffix.
func treeBytes(dir, suffix string) (bytes int64) {
	files := os.DirFS(dir)
	_ = fs.WalkDir(files, ".", func(name string, _ fs.DirEntry, _ error) error {
		if info, err := fs.Stat(files, name); err == nil && strings.HasSuffix(name, suffix) {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}

// findSource returns the first peer that verifies and exports a snapshot, and the room it needs.
func (r *repair) findSource(ctx context.Context, peers []Peer, q request) (name string, size int64, err error) {
	var reasons []string
	for _, p := range peers {
		d, err := r.openExport(ctx, p, q)
		if err == nil {
			_, _ = d.call(request{Export: d.Export, Close: true}) // otherwise the export expires
			return datadir.NameOf(p.ID), r.roomFor(&d.offer), nil
		}
		reasons = append(reasons, fmt.Sprintf("%s: %v", datadir.NameOf(p.ID), err))
	}
	if len(reasons) == 0 {
		return "", 0, errors.New("no other member is running")
	}
	return "", 0, fmt.Errorf("no member can supply a snapshot: %s", strings.Join(reasons, "; "))
}

// roomFor estimates the room that a snapshot needs, assuming that the node's payloads are reusable.
// The install finds the exact amount.
func (r *repair) roomFor(o *offer) int64 {
	tables := o.Meta.Size
	if o.Delta && r.tablesIntact {
		tables = max(tables-treeBytes(r.Store.Dir, ".sst")-treeBytes(r.Store.Dir, ".blob"), 0)
	}
	return tables + max(o.LiveBytes-treeBytes(r.Store.Dir, ""), 0)
}

// checkRoom checks that the volumes of the store and the log have that many bytes free.
func (r *repair) checkRoom(store, log int64) error {
	storeHome, logHome := r.plan.home(r.Dir, datadir.StoreDirName), r.plan.home(r.Dir, datadir.WALDirName)
	need := map[string]int64{storeHome: store + min(r.WAL.Reserve/4, 64<<20)}
	need[logHome] += log
	for _, dir := range []string{storeHome, logHome} {
		free, err := r.Dir.FS.Free(dir)
		if err != nil {
			return err
		}
		if free < need[dir] {
			return fmt.Errorf("the repair needs %d bytes in %s, and %d are free: grow that volume", need[dir], dir, free)
		}
	}
	return nil
}

// checkVoters refuses a removal that would leave one voter, which would acknowledge writes alone.
func (r *repair) checkVoters(leader Peer) error {
	if slices.Contains(leader.Voters, r.Dir.Identity.ID()) && len(leader.Voters) <= 2 {
		return fmt.Errorf("without this node, %s would acknowledge writes alone: to accept that, stop it and run "+
			"tercet cluster recover on its directory", datadir.NameOf(leader.ID))
	}
	return nil
}
