// Package datadir opens and locks a node's data directory, stores its identity, and defines the errors that prevent a start.
package datadir

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft/memberfile"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// What a data directory holds:
//
//	lock          held by the process that uses the directory
//	node.json     the node's identity: written at creation, and again when the cluster ID is known
//	members.json  a cache of the other members' zones and addresses; safe to lose
//	repairs.json  the record of scrubs and repairs; safe to lose
//	missed.json   the members that have yet to be told that they missed a pub/sub message
//	removed       empty; exists once the node has learned of its removal from the cluster
//	diverged      the reason for which the node stopped as diverged; it prevents every start
//	wal/          the write-ahead log
//	engine/       the store
//
// Package rebuild adds rebuild.json and engine.new/ during a repair, and damaged-*/ after it.
const (
	lockName     = "lock"
	IdentityName = memberfile.IdentityName
	MembersName  = memberfile.MembersName
	RepairsName  = "repairs.json"
	MissedName   = "missed.json"
	RemovedName  = "removed"
	DivergedName = "diverged"
	WALDirName   = "wal"
	StoreDirName = "engine"
)

// dataFormat is the layout this release writes and the newest it reads.
const dataFormat = 1

// Identity is the content of node.json.
type Identity struct {
	Format int `json:"format"`
	// Name and Incarnation form the node's ID. The incarnation is generated at random with the directory, so a node that lost its
	// directory returns as a new node (R1).
	Name        string `json:"name"`
	Incarnation string `json:"incarnation"`
	// Cluster is the ID of the cluster whose state the node holds, empty until it holds any.
	Cluster string `json:"cluster,omitempty"`
	// Joins is set once the node has asked a cluster for admission. It may then be a member that has not received anything yet, so it
	// bootstraps a cluster only as one of its founders, and never alone. That clears it.
	Joins bool `json:"joins,omitempty"`
	// Alone is set if the node bootstrapped its cluster by itself, in an empty directory.
	Alone bool `json:"alone,omitempty"`
	// Previous is an earlier ID of the cluster. It is set until the node applies the log entry that changes the ID to Cluster: after a
	// forced recovery (Recover), and on a node that joins a recovered cluster.
	Previous string `json:"previous,omitempty"`
	// Replaces is the node's former ID, if repairing a damaged log made it rejoin under a new ID. Via lists the members' addresses at that
	// time.
	Replaces proto.NodeID `json:"replaces,omitempty"`
	Via      []string     `json:"via,omitempty"`
}

// Successor returns the identity with a new random incarnation, under which the node will ask the members at the given addresses for
// admission.
func (i Identity) Successor(via []string) Identity {
	next := newIdentity(i.Name)
	next.Joins, next.Replaces, next.Via = true, i.ID(), via
	return next
}

// ID is the node's identity in the cluster.
func (i Identity) ID() proto.NodeID { return proto.NodeID(i.Name + "." + i.Incarnation) }

// SplitID splits a node ID into the node's name and its data directory's random incarnation.
func SplitID(id proto.NodeID) (name, incarnation string) {
	i := strings.LastIndexByte(string(id), '.')
	if i < 0 {
		return string(id), ""
	}
	return string(id[:i]), string(id[i+1:])
}

// NameOf returns the node name in a node ID, without the incarnation.
func NameOf(id proto.NodeID) string {
	name, _ := SplitID(id)
	return name
}

// Dir is an opened, locked data directory.
type Dir struct {
	FS       disk.FS
	path     string
	lock     io.Closer
	Identity Identity
	// Repairs is the record of scrubs and repairs. Open sets it.
	Repairs *repairlog.Journal

	// identityMu guards node.json, and saved, which is its content.
	identityMu sync.Mutex
	saved      []byte
}

// Open locks the directory at path and reads or creates its identity.
func Open(fs disk.FS, path, name string) (*Dir, error) {
	d, err := lock(fs, path)
	if err != nil {
		return nil, err
	}
	if err := d.load(name); err != nil {
		_ = d.Close()
		return nil, err
	}
	saved, _ := smallfile.Read(fs, d.Join(RepairsName)) // a missing or unreadable record starts empty
	d.Repairs = repairlog.Open(saved, func(b []byte) error { return smallfile.Write(fs, d.Join(RepairsName), b) })
	return d, nil
}

// lock creates the directory if it is missing, and locks it.
func lock(fs disk.FS, path string) (*Dir, error) {
	if err := fs.MkdirAll(path); err != nil {
		return nil, err
	}
	lock, err := fs.Lock(filepath.Join(path, lockName))
	if errors.Is(err, disk.ErrLocked) {
		return nil, &StartError{Kind: ErrLocked, Message: fmt.Sprintf("%s is in use by another process", path),
			Remedy: "stop the other process, or choose another --data"}
	}
	if err != nil {
		return nil, err
	}
	return &Dir{FS: fs, path: path, lock: lock}, nil
}

func (d *Dir) load(name string) error {
	raw, err := smallfile.Read(d.FS, d.Join(IdentityName))
	if errors.Is(err, disk.ErrNotExist) {
		return d.initIdentity(name)
	}
	if err != nil {
		return err
	}
	var id Identity
	if err := parseIdentity(raw, &id); err != nil {
		return &StartError{Kind: ErrDamaged, Message: fmt.Sprintf("%s cannot be read", d.Join(IdentityName)),
			Remedy: ReplaceRemedy(name), Cause: err}
	}
	if id.Format > dataFormat {
		return &StartError{Kind: ErrForeign, Message: fmt.Sprintf("%s was written by a newer release (format %d, this one reads up to %d)", d.path, id.Format, dataFormat),
			Remedy: "start that release"}
	}
	if id.Name != name {
		return &StartError{Kind: ErrForeign, Message: fmt.Sprintf("%s belongs to node %s, not to %s", d.path, id.Name, name),
			Remedy: "check --node-id and --data"}
	}
	d.Identity, d.saved = id, raw
	return nil
}

// ReadIdentity reads node.json without locking the directory.
func ReadIdentity(fs disk.FS, dir string) (id Identity, err error) {
	raw, err := smallfile.Read(fs, filepath.Join(dir, IdentityName))
	if err == nil {
		err = parseIdentity(raw, &id)
	}
	return id, err
}

func parseIdentity(raw []byte, id *Identity) error {
	if err := json.Unmarshal(raw, id); err != nil {
		return err
	}
	if id.Incarnation == "" || id.Name == "" {
		return errors.New("the node name or incarnation is missing")
	}
	return nil
}

// initIdentity gives an empty directory a new identity. It refuses a directory that has a log or a store but no identity.
func (d *Dir) initIdentity(name string) error {
	for _, sub := range []string{WALDirName, StoreDirName} {
		if names, err := d.FS.List(d.Join(sub)); err == nil && len(names) > 0 {
			return &StartError{Kind: ErrDamaged, Message: fmt.Sprintf("%s holds %s but no %s", d.path, sub, IdentityName),
				Remedy: ReplaceRemedy(name)}
		}
	}
	return d.SetIdentity(newIdentity(name))
}

func newIdentity(name string) Identity {
	var b [8]byte
	_, _ = rand.Read(b[:]) // crypto/rand.Read never fails
	return Identity{Format: dataFormat, Name: name, Incarnation: hex.EncodeToString(b[:])}
}

// SetIdentity writes node.json.
func (d *Dir) SetIdentity(id Identity) error {
	raw, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return err
	}
	raw = append(raw, '\n')
	d.identityMu.Lock()
	defer d.identityMu.Unlock()
	if err := smallfile.Write(d.FS, d.Join(IdentityName), raw); err != nil {
		return err
	}
	d.Identity, d.saved = id, raw
	return nil
}

// CheckIdentity reports whether node.json still holds the identity that this process last read or wrote. With repair, it rewrites a damaged
// file.
func (d *Dir) CheckIdentity(repair bool) (intact bool, err error) {
	d.identityMu.Lock()
	defer d.identityMu.Unlock()
	raw, err := smallfile.Read(d.FS, d.Join(IdentityName))
	intact = err == nil && bytes.Equal(raw, d.saved)
	if intact || !repair {
		return intact, nil
	}
	return false, smallfile.Write(d.FS, d.Join(IdentityName), d.saved)
}

// Close releases the lock.
func (d *Dir) Close() error { return d.lock.Close() }

// Join returns the path of a file in the data directory.
func (d *Dir) Join(name string) string { return filepath.Join(d.path, name) }

// ReplaceRemedy returns the operator's instructions for replacing a node whose data directory is lost or damaged.
func ReplaceRemedy(name string) string {
	return fmt.Sprintf("if the other nodes are healthy, run: %s; "+
		"then move the directory's contents aside and start this node with --join H:P[,H:P]; "+
		"if the cluster issues node certificates, also with a --peer-token from: %s",
		shell.Command("tercet cluster replace %s --server URL", name), shell.Command("tercet cluster token create %s --server URL", name))
}

// DivergedRemedy is the operator's instruction for a replica that differs from the others.
const DivergedRemedy = "keep the data directory, which may have the only copy of acknowledged messages, " +
	"and follow docs/operating.md#diverged-replicas"

// RestoreOwner changes the owner of the log, store and identity files to the owner of the WAL directory. Opening them creates files, so a
// command run as root could otherwise leave files that the node's user cannot read.
func (d *Dir) RestoreOwner() error {
	return d.chownLike(WALDirName, []string{lockName, IdentityName}, []string{WALDirName, StoreDirName})
}

// chownLike changes the owner of files and directory trees to the owner of model, if this process runs as root.
func (d *Dir) chownLike(model string, files, trees []string) error {
	st, err := os.Stat(d.Join(model))
	if err != nil {
		return err
	}
	owner, ok := st.Sys().(*syscall.Stat_t)
	if !ok || os.Geteuid() != 0 || owner.Uid == 0 {
		return nil
	}
	uid, gid := int(owner.Uid), int(owner.Gid)
	for _, name := range files {
		err = errors.Join(err, os.Lchown(d.Join(name), uid, gid))
	}
	for _, name := range trees {
		root, e := os.OpenRoot(d.Join(name)) // keeps symbolic links from escaping the tree
		if e != nil {
			err = errors.Join(err, e)
			continue
		}
		err = errors.Join(err, fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			return root.Lchown(name, uid, gid)
		}), root.Close())
	}
	return err
}
