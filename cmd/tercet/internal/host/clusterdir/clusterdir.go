// Package clusterdir keeps the operator's directory of a cluster: its description, its secrets and the hosts' bundles.
//
// Each file is replaced atomically, and each secret is created once and stored before its first use. A command that
// was interrupted therefore continues with the same secrets.
package clusterdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// The files of a directory, besides the bundles.
const (
	AdminToken        = "admin.token"
	AppToken          = "app.token"
	MonitorToken      = "monitor.token"
	ValkeyPassword    = "valkey.password"
	CACert            = "ca.pem"
	CAKey             = "ca.key"
	BackupKey         = "backup.key"
	BackupCredentials = "backup.credentials"

	description = "cluster.json"
	// pending holds the secrets that are needed only until the hosts have them.
	pending       = "pending"
	foundingToken = pending + "/founding.token"
)

// The formats of the description. Older releases refuse the second, since they would not complete a restore.
const (
	formatUsual     = 1
	formatRestoring = 2
)

// Dir is an operator's directory. Its exported fields are the content of cluster.json.
type Dir struct {
	Format int           `json:"format"`
	ID     string        `json:"id"`
	Nodes  bundle.Nodes  `json:"nodes"`
	Valkey bool          `json:"valkey"`
	Backup bundle.Backup `json:"backup"`
	// UsesCredentials says that the hosts get BackupCredentials.
	UsesCredentials bool `json:"usesCredentials"`
	TLS             TLS  `json:"tls"`
	// Settings is bundle.Install.Settings, as the nodes had them at the last replacement.
	Settings map[string]string `json:"settings,omitempty"`
	// Finished is set once the cluster has its tokens and password. They are not created again after a revocation.
	Finished bool `json:"finished"`
	// Changed, NamesChanged and OldRecipients are the history of `tercet cluster change`.
	Changed       bundle.ChangeTimes `json:"changed,omitzero"`
	NamesChanged  time.Time          `json:"namesChanged,omitzero"`
	OldRecipients []string           `json:"oldRecipients,omitempty"`
	Restore       *Restore           `json:"restore,omitempty"`

	path string
}

// Open reads a directory that Init has created.
func Open(path string) (*Dir, error) {
	d := &Dir{path: path}
	text, err := userfile.Read(d.Path(description))
	if err != nil {
		return nil, cli.Usage(fmt.Errorf("want the directory that `tercet cluster init` has created: %w", err))
	}
	if err = json.Unmarshal(text, d); err == nil && d.Format != formatUsual && d.Format != formatRestoring {
		err = fmt.Errorf("it has format %d, and this release reads %d and %d", d.Format, formatUsual, formatRestoring)
	}
	if err := errors.Join(err, d.Nodes.Check()); err != nil {
		return nil, cli.Usage(fmt.Errorf("%s: %w", d.Path(description), err))
	}
	return d, nil
}

// Save writes the description.
func (d *Dir) Save() error {
	d.Format = formatUsual
	if d.Restore != nil {
		d.Format = formatRestoring
	}
	return d.writeJSON(description, d)
}

// Path returns the path of a file, and the directory's own for "".
func (d *Dir) Path(name string) string { return filepath.Join(d.path, name) }

// Has reports whether a file exists.
func (d *Dir) Has(name string) bool {
	_, err := os.Lstat(d.Path(name))
	return !errors.Is(err, fs.ErrNotExist)
}

// Secret reads a token or password.
func (d *Dir) Secret(name string) (string, error) { return userfile.Secret(d.Path(name)) }

// ensureSecret reads a secret, and stores fresh as that secret if there is none.
func (d *Dir) ensureSecret(name, fresh string) (string, error) {
	if d.Has(name) {
		return d.Secret(name)
	}
	return fresh, d.write(name, fresh+"\n")
}

func (d *Dir) write(name, content string) error {
	if err := disk.OS().MkdirAll(filepath.Dir(d.Path(name))); err != nil {
		return err
	}
	return smallfile.Write(disk.OS(), d.Path(name), []byte(content))
}

func (d *Dir) writeJSON(name string, value any) error {
	text, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	return d.write(name, string(text)+"\n")
}
