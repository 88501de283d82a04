package clusterdir

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/keyfile"
	"tercet.dev/tercet/server/nodecert"
)

// Restore describes a restore from `tercet cluster restore` until the new cluster has its first backup.
type Restore struct {
	// Backup is the ID of the backup, or empty if the first host picks the newest.
	Backup string `json:"backup,omitempty"`
	// OldNodes were the members of the lost cluster.
	OldNodes bundle.Nodes `json:"oldNodes"`
	// Unfinished says that the directory was not Finished before the restore.
	Unfinished bool `json:"unfinished,omitempty"`
}

// NodesToRestore returns the members of a restored cluster on these hosts, if bundles can be written for them.
func (d *Dir) NodesToRestore(hosts []string) (bundle.Nodes, error) {
	nodes := newNodes(hosts)
	if err := nodes.Check(); err != nil {
		return nil, err
	}
	for i := range nodes {
		n := &nodes[i]
		if old := slices.IndexFunc(d.Nodes, func(old bundle.Node) bool { return old.ID == n.ID }); old >= 0 {
			n.Generation = d.Nodes[old].Generation
		}
		if d.State() != Restoring {
			n.Generation++
		}
		if _, err := d.renewal(*n); err != nil {
			return nil, err
		}
	}
	return nodes, nil
}

// continues reports whether a restore onto these nodes repeats the current one. Another first host creates another cluster.
func (d *Dir) continues(nodes bundle.Nodes) bool {
	return d.State() == Restoring && slices.Contains(d.Nodes, nodes[0])
}

// MustBeDown returns the nodes that would serve beside a restore onto the given ones. When the command is repeated,
// those that it has already restored may run.
func (d *Dir) MustBeDown(nodes bundle.Nodes) bundle.Nodes {
	all := slices.Concat(d.Nodes, nodes)
	if d.State() == Restoring {
		all = append(all, d.Restore.OldNodes...)
	}
	if !d.continues(nodes) {
		return all
	}
	return slices.DeleteFunc(all, func(n bundle.Node) bool {
		return slices.ContainsFunc(nodes, func(kept bundle.Node) bool { return kept.Host == n.Host && slices.Contains(d.Nodes, kept) })
	})
}

// Identities returns the private keys in the directory's key file and in further files, as the text of one file.
func (d *Dir) Identities(files []string) (string, error) {
	if d.Has(BackupKey) {
		files = append([]string{d.Path(BackupKey)}, files...)
	}
	if len(files) == 0 {
		return "", fmt.Errorf("%s is missing: put it back, or name its copy with --identity", d.Path(BackupKey))
	}
	text, _, err := keyfile.Read(files)
	return text, err
}

// BeginRestore makes the nodes the directory's, and writes their bundles. Only the first gets the identities. A repeated
// call with the same first host keeps the secrets, so the hosts that have a bundle already need no other.
func (d *Dir) BeginRestore(nodes bundle.Nodes, backupID, identities string) error {
	state := d.Restore
	if d.State() != Restoring {
		state = &Restore{OldNodes: d.Nodes, Unfinished: !d.Finished}
	}
	if !d.continues(nodes) {
		if err := d.DeleteUsed(); err != nil { // an earlier founding token must not admit anyone
			return err
		}
	}
	d.Restore = state
	token, err := d.ensureSecret(foundingToken, nodecert.NewFounding(time.Now()))
	if err != nil {
		return err
	}
	d.Nodes, d.Restore.Backup, d.Finished = nodes, backupID, true
	if err := d.Save(); err != nil {
		return err
	}
	for i, n := range nodes {
		restore := new(bundle.Restore)
		if i == 0 {
			restore = &bundle.Restore{Identities: identities, Backup: backupID, OldNodes: d.Restore.OldNodes}
		}
		err = errors.Join(err, d.writeBundle(n, bundle.FormatLatest, token, restore))
	}
	return err
}

// CancelRestore deletes the bundles, and makes the old nodes the directory's again. The pending secrets go last, so an
// interrupted call leaves a restore that can be cancelled or repeated.
func (d *Dir) CancelRestore() (err error) {
	for _, n := range d.Nodes {
		err = errors.Join(err, os.RemoveAll(d.Path(BundleFile(n))))
	}
	if err != nil {
		return err
	}
	d.Nodes, d.Finished, d.Restore = d.Restore.OldNodes, !d.Restore.Unfinished, nil
	if err := d.Save(); err != nil {
		return err
	}
	return d.DeleteUsed()
}
