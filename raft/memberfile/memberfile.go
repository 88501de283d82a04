// Package memberfile reads from a data directory which nodes its node knows, also while that node runs, and needs no token.
//
// The node keeps the addresses current after a replacement or a move, unlike the `peers` of its configuration. It also
// remembers the nodes that have been replaced or removed since its start.
package memberfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The files' names in a data directory.
const (
	IdentityName = "node.json"
	MembersName  = "members.json"
)

// A Node has the addresses that it last reported. HTTP is where it listens, so its host may be unspecified.
type Node struct {
	// ID is the name and the incarnation, joined by a dot.
	ID   string `json:"id"`
	Zone string `json:"zone"`
	Peer string `json:"peer"`
	HTTP string `json:"http"`
}

// Name returns the ID that operators know the node by.
func (n Node) Name() string {
	if i := strings.LastIndexByte(n.ID, '.'); i >= 0 {
		return n.ID[:i]
	}
	return n.ID
}

// Read returns the directory's own node, and the others in the order of their IDs.
func Read(dir string) (self Node, others []Node, _ error) {
	var identity struct{ Name, Incarnation string }
	var members struct {
		Nodes []Node `json:"cards"`
	}
	if err := errors.Join(readJSON(dir, IdentityName, &identity), readJSON(dir, MembersName, &members)); err != nil {
		return Node{}, nil, err
	}
	for _, n := range members.Nodes {
		if n.ID == identity.Name+"."+identity.Incarnation {
			self = n
		} else {
			others = append(others, n)
		}
	}
	if self.HTTP == "" {
		return Node{}, nil, fmt.Errorf("%s lacks the address of %s", filepath.Join(dir, MembersName), identity.Name)
	}
	slices.SortFunc(others, func(a, b Node) int { return strings.Compare(a.ID, b.ID) })
	return self, others, nil
}

func readJSON(dir, name string, value any) error {
	path := filepath.Join(dir, name)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, value); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
