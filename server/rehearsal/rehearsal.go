// Package rehearsal marks a restored data directory as a copy that must not act on production, and says which endpoints its node
// may push to. The mark is a local file, and no part of the replicated state.
package rehearsal

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

const markerName = "REHEARSAL"

// Mark durably marks a data directory.
func Mark(dir string) error {
	const text = "This directory was restored with --rehearsal. Without this file, its node pushes to production.\n"
	return smallfile.Write(disk.OS(), filepath.Join(dir, markerName), []byte(text))
}

// TokenFile returns the path of a rehearsal's own admin token, which no other cluster accepts.
func TokenFile(dir string) string { return filepath.Join(dir, "rehearsal.token") }

// Token reads that token, and creates it if it is missing.
func Token(dir string) (string, error) {
	secret, err := userfile.Secret(TokenFile(dir))
	if errors.Is(err, fs.ErrNotExist) {
		secret = auth.NewSecret()
		err = smallfile.Write(disk.OS(), TokenFile(dir), []byte(secret+"\n"))
	}
	return secret, err
}

// IsMarked reports whether a data directory is a rehearsal's.
func IsMarked(dir string) (bool, error) {
	_, err := os.Lstat(filepath.Join(dir, markerName))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return false, nil
	}
	return err == nil, err
}

// Targets are the URLs under which a rehearsal may push.
type Targets []*url.URL

// ParseTargets reads the values of --rehearsal-url.
func ParseTargets(urls []string) (targets Targets, _ error) {
	for _, text := range urls {
		u, err := url.Parse(text)
		if err != nil || defaultPorts[u.Scheme] == "" || u.Hostname() == "" || u.User != nil || u.RawQuery+u.Fragment != "" {
			return nil, fmt.Errorf("%q: want a URL without a user or query, such as http://127.0.0.1:3000", text)
		}
		targets = append(targets, u)
	}
	return targets, nil
}

// Cover reports whether an endpoint has a target's scheme, host and port, and its path or one below it.
func (t Targets) Cover(endpoint string) bool {
	u, err := url.Parse(endpoint)
	if err != nil || slices.Contains(strings.Split(u.Path, "/"), "..") {
		return false
	}
	return slices.ContainsFunc(t, func(target *url.URL) bool {
		return origin(target) == origin(u) && strings.HasPrefix(u.Path+"/", strings.TrimRight(target.Path, "/")+"/")
	})
}

var defaultPorts = map[string]string{"http": ":80", "https": ":443"}

func origin(u *url.URL) string {
	return u.Scheme + "://" + strings.TrimSuffix(strings.ToLower(u.Host), defaultPorts[u.Scheme])
}
