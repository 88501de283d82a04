// Package hostsetup installs a bundle on a node's host.
//
// Install first makes every check that can refuse the bundle, then writes the files, then runs Prepare in a process of
// the node's user. That obtains the node's peer certificate, so the founding or join token is never written to the host.
// The first node of a restored cluster runs Restore instead, and does not store the backups' key either. Every step is idempotent.
package hostsetup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
	"tercet.dev/tercet/raft"
)

// Host says where a node's files are, and who runs it.
type Host struct {
	// Config is the node's configuration file.
	Config string
	// IgnoreAddress allows a restore although the bundle's host has a private address that this one lacks.
	IgnoreAddress bool
	// secrets, data and backups are directories.
	secrets, data, backups string
	// service is the user of the systemd units, or nil if the caller starts the node.
	service *syscall.Credential
	note    func(format string, args ...any)
}

// CanUseSystemd reports whether this process can set up the package's services.
func CanUseSystemd() bool {
	_, err := os.Stat("/run/systemd/system")
	return err == nil && os.Geteuid() == 0
}

// Packaged returns the host with the package's paths and user.
func Packaged(note func(string, ...any)) (*Host, error) {
	u, err := user.Lookup("tercet")
	if err != nil {
		return nil, refuse("%w: install Tercet's package first, or pass --dir", err)
	}
	groups, err := u.GroupIds()
	if err != nil {
		return nil, err
	}
	var ids []uint32
	for _, text := range append([]string{u.Uid, u.Gid}, groups...) {
		id, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return nil, err
		}
		ids = append(ids, uint32(id))
	}
	return &Host{
		Config: "/etc/tercet.yaml", secrets: "/etc/tercet", data: "/var/lib/tercet", backups: "/var/lib/tercet-backup",
		service: &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[2:]}, note: note,
	}, nil
}

// InDirectory returns a host that keeps everything in one directory of the calling user.
func InDirectory(dir string, note func(string, ...any)) (*Host, error) {
	dir, err := filepath.Abs(dir)
	h := &Host{secrets: dir, note: note}
	h.Config, h.data, h.backups = h.path("tercet.yaml"), h.path("data"), h.path("backups")
	return h, err
}

func (h *Host) path(name string) string { return filepath.Join(h.secrets, name) }

// Install applies a bundle, and starts the services if the host has them. It does not wait for the other nodes.
func (h *Host) Install(ctx context.Context, b *bundle.Bundle) error {
	record, err := h.readRecord()
	if err != nil {
		return err
	}
	if err := h.checkBundle(b, record); err != nil {
		return err
	}
	if !record.isOf(b) { // the files of a new host have the current values from the start
		record.Applied = b.Changes.At
	}
	changes := b.Changes.Since(record.Applied)
	if b.Install == nil {
		return h.update(ctx, b, changes, record)
	}
	if record.isOf(b) {
		h.followDataSetting()
	}
	if err := h.checkNewNode(ctx, b); err != nil {
		return err
	}
	if err := h.configure(ctx, b, changes, record); err != nil {
		return err
	}
	if err := h.prepareAsUser(ctx, b); err != nil || h.service == nil {
		return err
	}
	if err := h.startServices(ctx); err != nil || !b.Restores() {
		return err
	}
	return systemd.Control(ctx, "start --no-block tercet-backup.service") // `tercet cluster finish` waits for it
}

// update gives an existing node its certificate and the changed settings.
func (h *Host) update(ctx context.Context, b *bundle.Bundle, changes bundle.Changes, r *record) error {
	before := h.certificateNames()
	if _, err := h.writeFiles(h.certificateFiles(b), r, b); err != nil {
		return err
	}
	if after := h.certificateNames(); before != "" && after != before {
		h.note("the certificate is now for %s; it was for %s", after, before)
	}
	if err := h.applyChanges(changes, r); err != nil {
		return err
	}
	if !changes.Any() && b.Format < bundle.FormatLatest {
		return nil
	}
	if _, err := h.checkDestination(ctx); err != nil {
		return fmt.Errorf("the bundle is installed, but %w\nhint: give this host access, or correct the credentials with "+
			"`tercet cluster change`; then run setup again", err)
	}
	return nil
}

// configure writes the files of a new node, and checks that its timer can use the destination.
func (h *Host) configure(ctx context.Context, b *bundle.Bundle, changes bundle.Changes, r *record) error {
	keep := cmp.Or(b.Install.Backup.Keep, bundle.KeepDefault)
	_, unedited := r.unedited(h.path(environmentName))
	unconfirmed := unedited && changes.Keep == 0
	if unconfirmed {
		keep = keepAll
	}
	files := slices.Concat(h.certificateFiles(b), h.backupFiles(b, keep), []file{h.configFile(ctx, b)})
	reconfigured, err := h.writeFiles(files, r, b)
	if err != nil {
		return err
	}
	if reconfigured && raft.Belongs(h.data) {
		h.note("%s has changed: restart the node while the others are in sync", h.Config)
	}
	if err := h.applyChanges(changes, r); err != nil {
		return err
	}
	// A cluster needs its replacement more urgently than a third backup timer.
	found, unusable := h.checkDestination(ctx)
	if unusable != nil && b.Node.Generation == 0 {
		return fmt.Errorf("%w\nhint: give this host access, or correct the options of `tercet cluster init` and repeat it; "+
			"then run setup again", unusable)
	} else if unusable != nil {
		h.note("WARNING: this host cannot take backups until you give it access or correct %s: %v", h.path(environmentName), unusable)
	}
	if unconfirmed {
		return h.settleRetention(b, found, r)
	}
	return nil
}

func refuse(format string, args ...any) error {
	return cli.WithExit(cli.ExitPrecondition, fmt.Errorf(format, args...))
}
