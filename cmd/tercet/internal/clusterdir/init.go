package clusterdir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"filippo.io/age"

	"tercet.dev/tercet/cmd/tercet/internal/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/app/nodecert"
	"tercet.dev/tercet/server/auth"
)

// Options are the arguments of `tercet cluster init`.
type Options struct {
	Hosts  []string
	Valkey bool
	Backup bundle.Backup
	TLS    TLS
	// CAFile verifies the user's own certificates, and CredentialsFile gives the hosts access to S3. Both may be empty.
	CAFile, CredentialsFile string
}

// Init creates a directory with a founding bundle for each host. Until the cluster is known to have run, it can be
// repeated, also with other options, and keeps its secrets. Afterwards it changes nothing.
func Init(path string, o Options) (*Dir, error) {
	d := &Dir{
		Format: bundle.Format, ID: rand.Text(), Valkey: o.Valkey, Backup: o.Backup, TLS: o.TLS,
		UsesCredentials: o.CredentialsFile != "", path: path,
	}
	for i, host := range o.Hosts {
		d.Nodes = append(d.Nodes, bundle.Node{ID: fmt.Sprint("n", i+1), Host: host})
	}
	if err := errors.Join(d.Nodes.Check(), d.Backup.Check()); err != nil {
		return nil, cli.Usage(err)
	}
	d.TLS.SystemCAs = o.TLS.own() && o.CAFile == ""
	credentials, err := readCredentials(o.CredentialsFile)
	if err := errors.Join(err, d.TLS.check(o.Hosts, o.CAFile)); err != nil {
		return nil, cli.Usage(err)
	}
	switch earlier, err := d.earlierRun(); {
	case err != nil:
		return nil, err
	case earlier != nil && earlier.Bootstrapped():
		return earlier, earlier.checkUnchanged(d)
	case earlier != nil:
		d.ID, d.Backup.Recipient = earlier.ID, earlier.Backup.Recipient
	}
	if err := d.Save(); err != nil {
		return nil, err
	}
	if err := errors.Join(d.write(".gitignore", "*\n"), d.createSecrets(credentials), d.createCA(o.CAFile)); err != nil {
		return nil, err
	}
	token, err := d.ensureSecret(foundingToken, nodecert.NewFounding(time.Now()))
	for _, n := range d.Nodes {
		if err == nil {
			err = d.WriteBundle(n, token)
		}
	}
	return d, err
}

// earlierRun returns what the directory holds, or nil if it is empty or absent.
func (d *Dir) earlierRun() (*Dir, error) {
	if d.Has(description) {
		return Open(d.path)
	}
	entries, _ := os.ReadDir(d.path) // the first write reports an error
	if slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != description+".tmp" }) {
		return nil, cli.WithExit(cli.ExitPrecondition, fmt.Errorf("%s has other files: choose a new directory", d.path))
	}
	return nil, nil
}

func (d *Dir) checkUnchanged(wanted *Dir) error {
	wanted.Backup.Recipient = d.Backup.Recipient
	if slices.Equal(d.Nodes, wanted.Nodes) && d.Valkey == wanted.Valkey && d.Backup == wanted.Backup {
		return nil
	}
	return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("%s belongs to an existing cluster with other hosts or options: "+
		"change that cluster on its hosts, or choose a new directory for a new one", d.path))
}

func (d *Dir) createSecrets(credentials string) error {
	secrets := map[string]string{AdminToken: auth.NewSecret(), AppToken: auth.NewSecret(), MonitorToken: auth.NewSecret()}
	if d.Valkey {
		secrets[ValkeyPassword] = rand.Text()
	}
	for name, fresh := range secrets {
		if _, err := d.ensureSecret(name, fresh); err != nil {
			return err
		}
	}
	if credentials != "" {
		if err := d.write(BackupCredentials, credentials); err != nil {
			return err
		}
	}
	if d.Backup.Recipient != "" { // the private key may have been moved to a safe place
		return nil
	}
	identity, err := age.GenerateX25519Identity()
	if err == nil {
		err = d.write(BackupKey, identity.String()+"\n")
	}
	if err != nil {
		return err
	}
	d.Backup.Recipient = identity.Recipient().String()
	return d.Save()
}
