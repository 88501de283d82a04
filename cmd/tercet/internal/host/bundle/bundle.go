// Package bundle defines the file that carries a node's settings and secrets from the operator's directory to its host.
//
// A bundle is one JSON object. It holds facts, not files: the host derives paths, owners and listen addresses itself.
// It never holds the key of the clients' CA or the operator's admin token, and the backups' private key only to restore.
package bundle

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/server/nodecert"
)

// The versions of the format. A release ignores unknown fields, so a bundle has the lowest that no release would misread.
const (
	Format = 1
	// FormatLatest is for a restore, and for a bundle whose purpose is its Changes.
	FormatLatest = 2
)

// The ports of every node.
const (
	HTTPPort   = "7300"
	PeerPort   = "7400"
	ValkeyPort = "6379"
)

// Bundle is the input of `tercet setup`.
type Bundle struct {
	Format int `json:"tercetBundle"`
	// Directory is the random ID of the operator's directory. The cluster has no ID before it bootstraps.
	Directory string    `json:"directory"`
	Created   time.Time `json:"created"`
	Node      Node      `json:"node"`
	// Cert and Key serve the HTTP and Valkey ports. CA is empty if the system's CAs verify them. All are PEM.
	Cert string `json:"cert"`
	Key  string `json:"key"`
	CA   string `json:"ca,omitempty"`
	// Install is nil in a bundle for a node that exists.
	Install *Install `json:"install,omitempty"`
	Changes Changes  `json:"changes,omitzero"`
}

// Node is a member of the cluster.
type Node struct {
	ID   string `json:"id"`
	Host string `json:"host"`
	// Generation counts the replacements of the node. The nodes of generation 0 bootstrap the cluster.
	Generation int `json:"generation"`
}

// Install is what a new node needs besides its certificate.
type Install struct {
	Nodes Nodes `json:"nodes"`
	// PeerToken is the founding token or a join token.
	PeerToken   string `json:"peerToken"`
	AdminSHA256 string `json:"adminSha256"`
	Valkey      bool   `json:"valkey"`
	Backup      Backup `json:"backup"`
	BackupToken string `json:"backupToken"`
	// BackupCredentials is an AWS credentials file, or empty for the host's role.
	BackupCredentials string `json:"backupCredentials,omitempty"`
	// Settings are those that must be the same on all nodes, by their names in the configuration file.
	Settings map[string]string `json:"settings,omitempty"`
	// Restore is set for all nodes of a restored cluster. PeerToken is then a new founding token.
	Restore *Restore `json:"restore,omitempty"`
}

// Restore tells one node to restore a backup. It is empty for the others, which join that node.
type Restore struct {
	// Identities is a file with the backups' private keys.
	Identities string `json:"identities,omitempty"`
	// Backup is the ID of the backup, or empty for the newest.
	Backup string `json:"backup,omitempty"`
	// OldNodes are the members of the lost cluster.
	OldNodes Nodes `json:"oldNodes,omitempty"`
}

// Restores reports whether this is the bundle of the node that restores the backup.
func (b *Bundle) Restores() bool {
	return b.Install != nil && b.Install.Restore != nil && b.Install.Restore.Identities != ""
}

// Nodes are the members, in the order in which backups prefer them.
type Nodes []Node

// Addr returns the address of one of the node's ports.
func (n Node) Addr(port string) string { return net.JoinHostPort(n.Host, port) }

// URL returns the base URL of the node's HTTP port.
func (n Node) URL() string { return "https://" + n.Addr(HTTPPort) }

// BackupTokenPrefix begins the names of the backup tokens of all generations of the node.
func (n Node) BackupTokenPrefix() string { return "backup-" + n.ID + "-" }

// BackupTokenName returns the name of the token of the host's timer.
func (n Node) BackupTokenName() string { return fmt.Sprint(n.BackupTokenPrefix(), n.Generation) }

// URLs returns each node's URL.
func (all Nodes) URLs() (urls []string) {
	for _, n := range all {
		urls = append(urls, n.URL())
	}
	return urls
}

// Without returns the nodes that have another ID.
func (all Nodes) Without(id string) Nodes {
	return slices.DeleteFunc(slices.Clone(all), func(n Node) bool { return n.ID == id })
}

var (
	nodeID      = regexp.MustCompile(`^[\w-]{1,64}$`)
	settingName = regexp.MustCompile(`^[a-z-]+$`)
	hostName    = regexp.MustCompile(`^(?i)([a-z0-9][a-z0-9-]{0,62}\.)*[0-9]*[a-z][a-z0-9-]{0,62}$`)
)

// CheckHost accepts a DNS name or an IP address.
func CheckHost(host string) error {
	if ip := net.ParseIP(host); ip.IsUnspecified() || ip == nil && !hostName.MatchString(host) {
		return fmt.Errorf("host %q: want a DNS name or an IP address, without a scheme, user or port", host)
	}
	return nil
}

// Check requires valid and distinct IDs and hosts.
func (all Nodes) Check() error {
	for i, n := range all {
		if !nodeID.MatchString(n.ID) {
			return fmt.Errorf("%q is not a node ID", n.ID)
		}
		if err := CheckHost(n.Host); err != nil {
			return err
		}
		for _, other := range all[:i] {
			if other.ID == n.ID || strings.EqualFold(other.Host, n.Host) {
				return fmt.Errorf("%s on %s and %s on %s: each node needs its own ID and host", other.ID, other.Host, n.ID, n.Host)
			}
		}
	}
	return nil
}

// Parse reads and checks a bundle. Its errors contain no secret.
func Parse(text []byte) (*Bundle, error) {
	b := new(Bundle)
	err := json.Unmarshal(text, b)
	switch {
	case b.Format > FormatLatest:
		return nil, errors.New("the bundle is from a newer release of Tercet: install that release on this host")
	case err != nil || b.Format < Format || b.Directory == "":
		return nil, errors.New("the input is not a complete bundle, such as prod/n1.bundle from `tercet cluster init`")
	}
	if err := b.check(); err != nil {
		return nil, fmt.Errorf("the bundle is damaged: %w", err)
	}
	return b, nil
}

func (b *Bundle) check() error {
	if _, err := tls.X509KeyPair([]byte(b.Cert), []byte(b.Key)); err != nil {
		return err
	}
	if err := b.Changes.check(); err != nil {
		return err
	}
	in := b.Install
	if in == nil {
		return Nodes{b.Node}.Check()
	}
	for name := range in.Settings {
		if !settingName.MatchString(name) {
			return fmt.Errorf("%q is not the name of a setting", name)
		}
	}
	if len(in.Nodes) < 2 || !slices.Contains(in.Nodes, b.Node) || in.BackupToken == "" || in.Backup.Recipient == "" {
		return errors.New("a node or a secret is missing")
	}
	if in.Restore != nil {
		if err := in.Restore.OldNodes.Check(); err != nil {
			return err
		}
	}
	return errors.Join(in.Nodes.Check(), nodecert.CheckToken(in.PeerToken), in.Backup.Check())
}
