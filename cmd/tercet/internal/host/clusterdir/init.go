package clusterdir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/nodecert"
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
		ID: rand.Text(), Nodes: newNodes(o.Hosts), Valkey: o.Valkey, Backup: o.Backup, TLS: o.TLS,
		UsesCredentials: o.CredentialsFile != "", path: path,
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
	case earlier != nil && earlier.State() != Founding:
		return earlier, earlier.checkUnchanged(d, credentials, o.CAFile)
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

func newNodes(hosts []string) (nodes bundle.Nodes) {
	for i, host := range hosts {
		nodes = append(nodes, bundle.Node{ID: fmt.Sprint("n", i+1), Host: host})
	}
	return nodes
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

// checkUnchanged refuses the options of a repeated Init that differ from the existing cluster's, since it applies none.
func (d *Dir) checkUnchanged(wanted *Dir, credentials, caFile string) error {
	wanted.Backup.Recipient = d.Backup.Recipient
	var changed []string
	differs := func(what string, same bool) {
		if !same {
			changed = append(changed, what)
		}
	}
	stored, _ := readCredentials(d.Path(BackupCredentials)) // a file that has been removed or damaged equals no other
	differs("the hosts", slices.Equal(d.Nodes, wanted.Nodes))
	differs("--valkey", d.Valkey == wanted.Valkey)
	differs("the backups' destination or --backup-keep", d.Backup == wanted.Backup)
	differs("--backup-credentials", d.UsesCredentials == wanted.UsesCredentials && (!d.UsesCredentials || stored == credentials))
	differs("--tls-name", slices.Equal(slices.Sorted(slices.Values(d.TLS.Names)), slices.Sorted(slices.Values(wanted.TLS.Names))))
	differs("--tls-cert or --tls-key", slices.Equal(d.TLS.Certs, wanted.TLS.Certs) && slices.Equal(d.TLS.Keys, wanted.TLS.Keys))
	differs("--tls-ca", d.TLS.SystemCAs == wanted.TLS.SystemCAs && (caFile == "" || sameCertificates(caFile, d.Path(CACert))))
	if changed == nil {
		return nil
	}
	return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("%s belongs to an existing cluster with other hosts or options (%s)\n"+
		"hint: `tercet cluster change` sets its certificates' names and its backups' credentials and retention; "+
		"a new cluster needs a new directory", d.path, strings.Join(changed, "; ")))
}

func sameCertificates(a, b string) bool {
	first, errFirst := onlyCertificates(a)
	second, errSecond := onlyCertificates(b)
	return errFirst == nil && errSecond == nil && first == second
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
	if err := d.addBackupKey(); err != nil {
		return err
	}
	return d.Save()
}
