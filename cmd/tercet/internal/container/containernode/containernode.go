// Package containernode lets the CLI find the node that valkey-server runs in the same container, and authenticate to it.
//
// The node keeps its URL and a token, which is new at each start, in a file of its data directory. A sidecar shares the network
// but cannot read that file. The node locks the file while it runs, so the CLI ignores one that a crash has left.
package containernode

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

const (
	// Volume is where Valkey's image keeps its data, and User its user and group ID.
	Volume = "/data"
	User   = 999

	fileName    = "cli.json"
	defaultFile = Volume + "/tercet/" + fileName
	// startWait bounds the wait for a node that has not opened its HTTP port yet.
	startWait = 3 * time.Second
	// retryInterval is the time between two attempts to write the file.
	retryInterval = time.Second
)

// Node says how to reach the node. Token is empty if the node has the user's authentication, or none.
type Node struct {
	URL   string `json:"url"`
	Token string `json:"token,omitempty"`
}

// Serves reports whether all of the URLs are the node's.
func (n Node) Serves(servers []string) bool {
	own, err := url.Parse(n.URL)
	return err == nil && n.URL != "" && !slices.ContainsFunc(servers, func(server string) bool {
		if !strings.Contains(server, "://") {
			server = "http://" + server
		}
		u, err := url.Parse(server)
		return err != nil || u.Port() != own.Port() || u.Hostname() != own.Hostname() && u.Hostname() != "localhost"
	})
}

// link returns the path of a symbolic link to a file that is not defaultFile. Only /dev/shm is writable in every container. A pod's
// containers share it, so the name includes the mount namespace.
func link() string {
	namespace, _ := os.Readlink("/proc/self/ns/mnt")
	return "/dev/shm/tercet-" + strings.Trim(namespace, "mnt:[]")
}

// File is the node's side.
type File struct {
	path string
	// f is nil until the disk has room for the file.
	f        *os.File
	linked   bool
	cancel   context.CancelFunc
	retrying sync.WaitGroup
}

// Create locks and empties the file, which tells the CLI that the node is starting. On a full disk it leaves that to Publish,
// because the node may free space as it starts.
func Create(data string) (*File, error) {
	path, err := filepath.Abs(filepath.Join(data, fileName))
	if err != nil {
		return nil, err
	}
	file := &File{path: path}
	if err := file.lock(); err != nil && !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
		return nil, err
	}
	if path != defaultFile {
		os.Remove(link())
		file.linked = os.Symlink(path, link()) == nil // without it the node serves, and the CLI asks for a token
	}
	return file, nil
}

func (f *File) lock() error {
	if f.f != nil {
		return nil
	}
	opened, err := os.OpenFile(f.path, os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	if err = syscall.FcntlFlock(opened.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}); err != nil {
		err = fmt.Errorf("%s is in use by another node: %w", filepath.Dir(f.path), err)
	} else {
		err = opened.Truncate(0)
	}
	if err != nil {
		opened.Close()
		return err
	}
	f.f = opened
	return nil
}

// Publish tells the CLI how to reach the node. If that fails, it returns the error and retries in the background until Close.
func (f *File) Publish(n Node) error {
	f.stopRetrying()
	err := f.write(n)
	if err != nil {
		ctx, cancel := context.WithCancel(context.Background())
		f.cancel = cancel
		f.retrying.Go(func() {
			for syncutil.Sleep(ctx, retryInterval) {
				if f.write(n) == nil {
					return
				}
			}
		})
	}
	return err
}

func (f *File) write(n Node) error {
	text, err := json.Marshal(n)
	if err == nil {
		err = f.lock()
	}
	if err == nil {
		_, err = f.f.WriteAt(text, 0)
	}
	if err == nil {
		err = f.f.Truncate(int64(len(text)))
	}
	return err
}

// Close removes the file.
func (f *File) Close() {
	f.stopRetrying()
	if f.linked {
		os.Remove(link())
	}
	if f.f != nil {
		os.Remove(f.path)
		f.f.Close()
	}
}

func (f *File) stopRetrying() {
	if f.cancel != nil {
		f.cancel()
		f.retrying.Wait()
	}
}

// Find returns the container's node, or the zero Node.
func Find() Node {
	n, _ := find()
	return n
}

// Await is Find for a command that may have overtaken the container's start. It does not wait if another kind of node listens
// at one of the other URLs.
func Await(others []string) Node {
	if _, err := os.Stat(Volume); err != nil {
		return Find()
	}
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		n, running := find()
		if !running && slices.ContainsFunc(others, accepts) {
			n, running = find()
			if !running { // a node locks its file before it listens
				return n
			}
		}
		if n.URL != "" || time.Since(began) > startWait {
			return n
		}
	}
}

func accepts(server string) bool {
	conn, err := net.DialTimeout("tcp", strings.TrimPrefix(server, "http://"), time.Second)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

func find() (n Node, running bool) {
	n, running = read(defaultFile)
	if running {
		return n, true
	}
	if target, err := os.Readlink(link()); err == nil {
		return read(target)
	}
	return n, false
}

// shared reports whether a file is beside the link, where a sidecar could have written it to get the user's requests.
func shared(f *os.File) bool {
	var file, dir syscall.Stat_t
	return syscall.Fstat(int(f.Fd()), &file) != nil || syscall.Stat(filepath.Dir(link()), &dir) == nil && file.Dev == dir.Dev
}

func read(path string) (n Node, running bool) {
	f, err := open(path)
	if err != nil {
		return n, false
	}
	defer f.Close()
	lock := syscall.Flock_t{Type: syscall.F_RDLCK}
	if syscall.FcntlFlock(f.Fd(), syscall.F_GETLK, &lock) != nil || lock.Type == syscall.F_UNLCK || path != defaultFile && shared(f) {
		return n, false
	}
	if json.NewDecoder(io.LimitReader(f, 4096)).Decode(&n) != nil {
		return Node{}, true
	}
	return n, true
}

// open also works for a root whose container has dropped CAP_DAC_OVERRIDE.
func open(path string) (*os.File, error) {
	const flags = os.O_RDONLY | syscall.O_NONBLOCK
	f, err := os.OpenFile(path, flags, 0)
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() == 0 && syscall.Seteuid(User) == nil {
		f, err = os.OpenFile(path, flags, 0)
		err = errors.Join(err, syscall.Seteuid(0))
	}
	return f, err
}
