package clusterdir

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"filippo.io/age"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/userfile"
)

// Change holds the arguments of `tercet cluster change`. A zero value leaves its setting as it is.
type Change struct {
	// Names replace the further names in the certificates. An empty list that is not nil removes them.
	Names           []string
	CredentialsFile string
	Keep            uint
	NewKey          bool
}

// Change stores new settings, and writes the bundles that carry them to the hosts.
func (d *Dir) Change(c Change) error {
	credentials, err := d.checkChange(c)
	if err != nil {
		return cli.Usage(err)
	}
	now := time.Now().UTC()
	if c.Names != nil {
		d.NamesChanged = now
	}
	if c.Keep != 0 {
		d.Backup.Keep, d.Changed.Keep = c.Keep, now
	}
	if credentials != "" {
		if err := d.write(BackupCredentials, credentials); err != nil {
			return err
		}
		d.UsesCredentials, d.Changed.Credentials = true, now
	}
	if c.NewKey {
		d.OldRecipients, d.Changed.Recipient = append(d.OldRecipients, d.Backup.Recipient), now
		if err := d.addBackupKey(); err != nil {
			return err
		}
	}
	if err := d.Save(); err != nil {
		return err
	}
	for _, n := range d.Nodes {
		err = errors.Join(err, d.rewriteBundle(n))
	}
	return err
}

// ChangedSettings describes each setting that has ever been changed, by its flag and the date of its last change.
func (d *Dir) ChangedSettings() (all []string) {
	add := func(at time.Time, flag string) {
		if !at.IsZero() {
			all = append(all, flag+" ("+at.Format(time.DateOnly)+")")
		}
	}
	add(d.NamesChanged, "--tls-name "+cmp.Or(strings.Join(d.TLS.Names, ","), "''"))
	add(d.Changed.Credentials, "--backup-credentials")
	add(d.Changed.Keep, fmt.Sprint("--backup-keep ", d.Backup.Keep))
	add(d.Changed.Recipient, "--new-backup-key")
	return all
}

// checkChange sets the names, and returns the new credentials if each node can have a bundle.
func (d *Dir) checkChange(c Change) (credentials string, err error) {
	if c.Names != nil {
		d.TLS.Names = c.Names
		if err := d.TLS.check(nil, ""); err != nil {
			return "", err
		}
	}
	if c.CredentialsFile != "" && !d.Backup.InS3() {
		return "", errors.New("--backup-credentials needs a cluster whose backups go to S3")
	}
	for _, n := range d.Nodes {
		if _, err := d.renewal(n); err != nil {
			return "", err
		}
	}
	return readCredentials(c.CredentialsFile)
}

// addBackupKey makes a new key the recipient of backups. The key's file keeps the earlier ones, for the older backups.
func (d *Dir) addBackupKey() error {
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	var earlier []byte
	if d.Has(BackupKey) {
		if earlier, err = userfile.Read(d.Path(BackupKey)); err != nil {
			return err
		}
	}
	d.Backup.Recipient = identity.Recipient().String()
	return d.write(BackupKey, strings.TrimSpace(identity.String()+"\n"+string(earlier))+"\n")
}

// changes returns what every bundle carries once a setting has been changed.
func (d *Dir) changes() (c bundle.Changes, err error) {
	c.At = d.Changed
	if !c.At.Keep.IsZero() {
		c.Keep = d.Backup.Keep
	}
	if !c.At.Recipient.IsZero() {
		c.Recipient, c.OldRecipients = d.Backup.Recipient, d.OldRecipients
	}
	if !c.At.Credentials.IsZero() && d.Has(BackupCredentials) { // a renewal does without a file that was moved away
		c.Credentials, err = readCredentials(d.Path(BackupCredentials))
	}
	return c, err
}

// rewriteBundle writes a bundle with the current settings. A node that is still to be set up keeps its token.
func (d *Dir) rewriteBundle(n bundle.Node) error {
	format := bundle.Format
	if d.Changed != (bundle.ChangeTimes{}) {
		format = bundle.FormatLatest
	}
	if old := d.readBundle(n); d.Pending(n) && old != nil && old.Install != nil {
		return d.writeBundle(n, max(format, old.Format), old.Install.PeerToken, old.Install.Restore)
	}
	return d.writeBundle(n, format, "", nil)
}
