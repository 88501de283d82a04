package hostsetup

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/probe"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/nodecert"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// checkBundle compares a bundle with the last one that this host has installed.
func (h *Host) checkBundle(b *bundle.Bundle, last *record) error {
	pair, err := tls.X509KeyPair([]byte(b.Cert), []byte(b.Key))
	switch {
	case err != nil:
		return err
	case time.Now().After(pair.Leaf.NotAfter):
		return refuse("the bundle's certificate expired on %s", pair.Leaf.NotAfter.Format(time.DateOnly))
	case b.Install == nil && !last.isOf(b):
		return refuse("the bundle renews the certificate of %s on %s, and %s was not set up for that node; "+
			"check the host, sudo and --dir", b.Node.ID, b.Node.Host, h.secrets)
	case last.isOf(b) && b.Created.Before(last.Created):
		return refuse("the bundle is older than the one that this host has installed, from %s", last.Created.Format(time.RFC3339))
	}
	return nil
}

// hiddenFromTimer matches the directories that the sandbox of tercet-backup.service hides or replaces.
var hiddenFromTimer = regexp.MustCompile(`^/(home|root|run/user|tmp|var/tmp|dev)(/|$)`)

func (h *Host) checkNewNode(ctx context.Context, b *bundle.Bundle) error {
	if err := h.checkData(b); err != nil {
		return err
	}
	if dest := b.Install.Backup.Destination; h.service != nil && hiddenFromTimer.MatchString(filepath.Clean(dest)) {
		return refuse("the backup service cannot see %s: run `tercet cluster init` again with another --backup", dest)
	}
	others := b.Install.Nodes.Without(b.Node.ID)
	for _, other := range others {
		if isLocal(ctx, other.Host) && !isLocal(ctx, b.Node.Host) {
			return refuse("the bundle is for %s, and this host is %s, which runs %s", b.Node.Host, other.Host, other.ID)
		}
	}
	// No cluster can have bootstrapped with this data directory before it had a certificate. If the cluster cannot be
	// reached now, its members still refuse this node when it starts.
	if b.Node.Generation == 0 && !nodecert.Has(h.data) {
		if running, found := probe.Hosts(ctx, others, b.CA).First(probe.Member); found {
			return refuse("this is a founding bundle, and the cluster already runs at %s; to replace this node, get a new bundle from %s",
				running.Node.Host, shell.Code("tercet cluster replace %s --dir DIR", b.Node.ID))
		}
	}
	if b.Restores() {
		return h.checkRestore(ctx, b)
	}
	return nil
}

// markerName is the file that says for which bundle a data directory was created.
const markerName = "SETUP"

func markerPrefix(b *bundle.Bundle) string { return b.Directory + " " + b.Node.ID + " " }

func marker(b *bundle.Bundle) string {
	text := fmt.Sprint(markerPrefix(b), b.Node.Generation)
	if b.Install != nil && b.Install.Restore != nil { // an old copy of the directory may have used the generation before
		text += " " + hash(b.Install.PeerToken)
	}
	return text + "\n"
}

func hasMarker(data string, b *bundle.Bundle) bool {
	found, _ := os.ReadFile(filepath.Join(data, markerName))
	return string(found) == marker(b)
}

func writeMarker(data string, b *bundle.Bundle) error {
	return smallfile.Write(disk.OS(), filepath.Join(data, markerName), []byte(marker(b)))
}

func (h *Host) checkData(b *bundle.Bundle) error {
	entries, err := os.ReadDir(h.data)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// A join that failed leaves the marker and a key that nobody has certified, and a restore leaves a part of its copy.
	harmless := []string{"lost+found", markerName, markerName + ".tmp", stagingName, filepath.Dir(nodecert.File(""))}
	used := nodecert.Has(h.data) || slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !slices.Contains(harmless, e.Name()) })
	found, _ := os.ReadFile(filepath.Join(h.data, markerName)) // an unreadable marker proves nothing
	if !used || string(found) == marker(b) {
		return nil
	}
	owner := "that setup did not create for " + b.Node.ID + " of this cluster"
	if strings.HasPrefix(string(found), markerPrefix(b)) {
		owner = "of another " + b.Node.ID + " than this bundle's"
	}
	return refuse("%s holds data %s; nothing was changed\nhint: if no cluster needs that data, stop its node, move the data away "+
		"with %s, and run setup again", h.data, owner, shell.Code("mv %s %s", h.data, h.data+".old"))
}

// isLocal reports whether a host name or address is this machine's. Behind NAT, its public address is not.
func isLocal(ctx context.Context, host string) bool {
	ctx, cancel := context.WithTimeout(ctx, probe.Timeout)
	defer cancel()
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	return err == nil && l.Close() == nil
}
