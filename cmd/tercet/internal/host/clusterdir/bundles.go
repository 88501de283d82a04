package clusterdir

import (
	"errors"
	"os"
	"slices"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/auth"
)

// BundleFile returns the name of a node's bundle.
func BundleFile(n bundle.Node) string { return n.ID + ".bundle" }

// BackupToken returns the name of the token of a host's timer, and the file that has it until the node is in sync.
func BackupToken(n bundle.Node) (name, file string) {
	return n.BackupTokenName(), pending + "/" + n.BackupTokenName() + ".token"
}

// Pending reports whether a node has got a bundle to install, and has not been seen in the cluster since.
func (d *Dir) Pending(n bundle.Node) bool {
	_, file := BackupToken(n)
	return d.Has(file)
}

// SetNode records a replacement. A node at a new host goes last: the other hosts' timers do not know that host, and
// all must prefer the same source.
func (d *Dir) SetNode(n bundle.Node) error {
	if i := slices.IndexFunc(d.Nodes, func(old bundle.Node) bool { return old.ID == n.ID && old.Host == n.Host }); i >= 0 {
		d.Nodes[i] = n
	} else {
		d.Nodes = append(d.Nodes.Without(n.ID), n)
	}
	return d.Save()
}

// CheckNode reports whether a bundle can be written for a node.
func (d *Dir) CheckNode(n bundle.Node) error {
	if err := append(d.Nodes.Without(n.ID), n).Check(); err != nil {
		return err
	}
	_, err := d.renewal(n)
	return err
}

// WriteBundle writes a node's bundle with a new certificate. Without a peer token, it is for a node that exists.
func (d *Dir) WriteBundle(n bundle.Node, peerToken string) error {
	return d.writeBundle(n, bundle.Format, peerToken, nil)
}

func (d *Dir) writeBundle(n bundle.Node, format int, peerToken string, restore *bundle.Restore) error {
	b, err := d.renewal(n)
	if err != nil {
		return err
	}
	b.Format = format
	if b.Changes, err = d.changes(); err != nil {
		return err
	}
	if peerToken != "" {
		if b.Install, err = d.install(n, peerToken); err != nil {
			return err
		}
		b.Install.Restore = restore
	}
	return d.writeJSON(BundleFile(n), b)
}

// readBundle returns a node's bundle, or nil if there is no valid one.
func (d *Dir) readBundle(n bundle.Node) *bundle.Bundle {
	text, _ := userfile.Read(d.Path(BundleFile(n)))
	b, _ := bundle.Parse(text)
	return b
}

func (d *Dir) renewal(n bundle.Node) (b *bundle.Bundle, err error) {
	b = &bundle.Bundle{Directory: d.ID, Created: time.Now().UTC(), Node: n}
	if b.CA, err = d.CA(); err != nil {
		return nil, err
	}
	if d.TLS.own() {
		b.Cert, b.Key, err = d.TLS.find(n.Host, d.CAFile())
	} else {
		b.Cert, b.Key, err = d.issue(n.Host)
	}
	return b, err
}

func (d *Dir) install(n bundle.Node, peerToken string) (*bundle.Install, error) {
	in := &bundle.Install{Nodes: d.Nodes, PeerToken: peerToken, Valkey: d.Valkey, Backup: d.Backup, Settings: d.Settings}
	admin, err := d.Secret(AdminToken)
	if err != nil {
		return nil, err
	}
	if in.AdminSHA256, err = auth.HashSecret(admin); err != nil {
		return nil, err
	}
	if d.UsesCredentials {
		if in.BackupCredentials, err = readCredentials(d.Path(BackupCredentials)); err != nil {
			return nil, err
		}
	}
	_, file := BackupToken(n)
	in.BackupToken, err = d.ensureSecret(file, auth.NewSecret())
	return in, err
}

// DeleteUsed deletes the founding token, the hosts' tokens and the bundles that hold them. Renewals stay, since they
// may not be installed yet.
func (d *Dir) DeleteUsed() (err error) {
	for _, n := range d.Nodes {
		path := d.Path(BundleFile(n))
		if b := d.readBundle(n); b == nil || b.Install != nil {
			err = errors.Join(err, os.RemoveAll(path))
		}
		err = errors.Join(err, os.RemoveAll(path+".tmp"))
	}
	return errors.Join(err, os.RemoveAll(d.Path(pending)))
}
