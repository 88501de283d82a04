package hostsetup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/probe"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/memberfile"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/backup"
	"tercet.dev/tercet/server/nodecert"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// The data directory may be a mount point, so a backup is restored inside it:
//
//  1. The backup is written below stagingName. No node has run on that copy, so a later run may delete it.
//  2. The marker is written. From then on, a later run continues with the copy.
//  3. The copy's entries move up. The node's identity goes last, because no node starts without it.
const (
	stagingName = "restoring"
	// restoredName is the file that has the ID of the restored backup.
	restoredName = "RESTORED"
	identityName = memberfile.IdentityName
)

// RestoreCommand is the hidden subcommand of `tercet backup` that calls Restore.
const RestoreCommand = "install"

// restoreAsUser restores the bundle's backup, unless an earlier run has done so. The keys go through a pipe.
func (h *Host) restoreAsUser(ctx context.Context, b *bundle.Bundle) error {
	if raft.Belongs(h.data) {
		return nil
	}
	if h.service != nil {
		if err := h.stopService(ctx); err != nil {
			return err
		}
	}
	env, dest, err := h.timerEnvironment()
	if err != nil {
		return err
	}
	text, err := json.Marshal(b)
	if err := errors.Join(err, h.createOwned(h.data)); err != nil {
		return err
	}
	return h.runWithNotes(ctx, env, text, nil, "backup", RestoreCommand, "--", dest, h.data)
}

// checkRestore refuses a restore on a wrong host, or beside the old cluster or an earlier restore, and a bundle for another
// backup than the restored one.
func (h *Host) checkRestore(ctx context.Context, b *bundle.Bundle) error {
	r := b.Install.Restore
	if !raft.Belongs(h.data) {
		if err := h.checkNoOtherCluster(ctx, b); err != nil {
			return err
		}
		return h.checkIntendedHost(ctx, b.Node)
	}
	if found := h.Restored(); r.Backup != "" && r.Backup != found {
		return refuse("the bundle is for backup %s, and this host has restored %s; nothing was changed\nhint: to start "+
			"again, stop the node on each new host, move its data away with %s, and run setup again",
			r.Backup, found, shell.Code("mv %s %s", h.data, h.data+".old"))
	}
	return nil
}

// checkNoOtherCluster also probes this node's own address, since the bundle may have been installed on another host.
func (h *Host) checkNoOtherCluster(ctx context.Context, b *bundle.Bundle) error {
	in := b.Install
	answers := probe.Hosts(ctx, slices.Concat(in.Restore.OldNodes, in.Nodes), b.CA)
	switch running, found := answers.Running(in.Nodes); {
	case found && slices.Contains(in.Restore.OldNodes, running.Node):
		return refuse("the old cluster still runs at %s, so nothing was restored\nhint: to keep it, run %s; or stop that node, "+
			"and run setup again", running.Node.Host, shell.Code("tercet cluster restore DIR --cancel"))
	case found:
		return refuse("the restored cluster already runs at %s, so nothing was restored; to replace this node, get a new bundle from %s",
			running.Node.Host, shell.Code("tercet cluster replace %s --dir DIR", b.Node.ID))
	}
	for _, answer := range answers {
		if answer.Kind == probe.Stranger {
			h.note("warning: %s", answer)
		}
	}
	return nil
}

// Restored returns the ID of the backup that the node's data came from, or "".
func (h *Host) Restored() string { return restoredID(h.data) }

func restoredID(dir string) string {
	id, _ := os.ReadFile(filepath.Join(dir, restoredName))
	return strings.TrimSpace(string(id))
}

// Restore makes data the directory of the bundle's node, from a backup. It calls chosen before it reads the backup.
func Restore(ctx context.Context, s backup.Store, data string, b *bundle.Bundle, chosen func(id string), progress backup.Progress) error {
	staging := filepath.Join(data, stagingName)
	if err := disk.OS().MkdirAll(staging); err != nil {
		return err
	}
	lock, err := disk.OS().Lock(filepath.Join(staging, "lock"))
	if errors.Is(err, disk.ErrLocked) {
		return refuse("another `tercet setup` is restoring into %s", data)
	} else if err != nil {
		return err
	}
	defer lock.Close()

	staged := filepath.Join(staging, "data")
	wanted, found := b.Install.Restore.Backup, cmp.Or(restoredID(staged), restoredID(data))
	complete := hasMarker(data, b) && found != "" && (raft.Belongs(staged) || raft.Belongs(data))
	if !complete || wanted != "" && wanted != found {
		if err := stage(ctx, s, staged, b, chosen, progress); err != nil {
			return err
		}
		if err := writeMarker(data, b); err != nil {
			return err
		}
	}
	if !raft.Belongs(data) {
		if err := moveUp(staged, data); err != nil {
			return err
		}
	}
	return os.RemoveAll(staging)
}

func stage(ctx context.Context, s backup.Store, dir string, b *bundle.Bundle, chosen func(id string), progress backup.Progress) error {
	in := b.Install
	identities, err := age.ParseIdentities(strings.NewReader(in.Restore.Identities))
	if err != nil {
		return fmt.Errorf("the bundle's keys for the backups: %w", err)
	}
	m, err := SelectBackup(ctx, s, in.Restore.Backup, identities)
	if err != nil {
		return err
	}
	chosen(m.ID())
	hash, err := auth.HashSecret(in.BackupToken)
	if err := errors.Join(err, os.RemoveAll(dir)); err != nil {
		return err
	}
	// With its token in the cluster from the start, this host's timer can take the first backup.
	timer := auth.Token{Name: b.Node.BackupTokenName(), SHA256: hash, Scopes: []string{"admin"}, Created: time.Now().UTC()}
	credentials := backup.Credentials{FoundingToken: in.PeerToken, Token: timer}
	if err := backup.RestoreWithCredentials(ctx, s, m, dir, b.Node.ID, credentials, progress); err != nil {
		return err
	}
	return smallfile.Write(disk.OS(), filepath.Join(dir, restoredName), []byte(m.ID()+"\n"))
}

// SelectBackup returns the backup with an ID, or the newest, ready to be restored.
func SelectBackup(ctx context.Context, s backup.Store, id string, identities []age.Identity) (*backup.Manifest, error) {
	m, err := backup.Select(ctx, s, id, backup.NoCell)
	switch {
	case errors.Is(err, backup.ErrCellRequired):
		return nil, refuse("%s holds backups of cells: give `tercet cluster restore` the --id of this cell's own backup, "+
			"which `tercet backup list` shows", s.Path(""))
	case errors.Is(err, backup.ErrIDRequired):
		return nil, refuse("%v\nhint: run `tercet cluster restore` again with one of them", err)
	case err != nil:
		return nil, err
	}
	return m, m.Unlock(identities)
}

// moveUp moves the entries of a restored directory into data, and replaces nothing.
func moveUp(staged, data string) error {
	entries, err := os.ReadDir(staged)
	if err != nil {
		return err
	}
	if !nodecert.Has(data) { // the key of a join that failed
		if err := os.RemoveAll(filepath.Dir(nodecert.File(data))); err != nil {
			return err
		}
	}
	move := func(name string) error {
		target := filepath.Join(data, name)
		if _, err := os.Lstat(target); err == nil {
			return refuse("%s exists already; move %s away, and run setup again", target, data)
		}
		if err := os.Rename(filepath.Join(staged, name), target); err != nil {
			return err
		}
		return disk.OS().SyncDir(data)
	}
	for _, e := range entries {
		if e.Name() == identityName || e.Name() == "lock" {
			continue
		}
		if err := move(e.Name()); err != nil {
			return err
		}
	}
	return move(identityName)
}
