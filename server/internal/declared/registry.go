package declared

import (
	"context"
	"sync/atomic"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

// Cluster reads and writes through the leaders of all cells.
type Cluster interface {
	documents.Node
	documents.Proposer
}

// A Registry is a node's view of the declarations. It implements server.DeclaredGroups.
type Registry struct {
	node    *raft.Node
	cluster Cluster
	names   atomic.Pointer[names]
}

// names maps a topic and a consumer's name for a declared group to that group.
type names map[string]map[string]string

func namesOf(all []wire.Declaration) names {
	out := names{}
	add := func(topic, name, group string) {
		if out[topic] == nil {
			out[topic] = map[string]string{}
		}
		out[topic][name] = group
	}
	for _, d := range all {
		for group := range d.Groups {
			add(d.Topic, group, group)
		}
	}
	for _, d := range all {
		for name, group := range d.Aliases {
			add(d.Topic, name, group)
		}
	}
	return out
}

func (n names) resolve(topic, name string) (group string, undeclared bool) {
	if group, ok := n[topic][name]; ok {
		return group, false
	}
	return name, n[topic] != nil
}

// New returns a Registry that has the declarations in the node's own state. Run keeps it current.
func New(node *raft.Node, cluster Cluster) *Registry {
	r := &Registry{node: node, cluster: cluster}
	r.names.Store(new(names))
	r.reload()
	return r
}

// Run follows the node's state until ctx ends.
func (r *Registry) Run(ctx context.Context) {
	changed, stop := r.node.Watch(raft.WatchDocuments, push.Table)
	defer stop()
	for {
		r.reload()
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (r *Registry) reload() {
	if all, err := readAll(r.node.StaleQuery); err == nil { // it fails only in a node that is stopping
		r.names.Store(new(namesOf(all)))
	}
}

// Resolve implements server.DeclaredGroups.
func (r *Registry) Resolve(topic, name string) (group string, undeclared bool) {
	return r.names.Load().resolve(topic, name)
}

// Admit implements server.DeclaredGroups.
func (r *Registry) Admit(ctx context.Context, receive *proto.Receive) (string, error) {
	query := documents.Linearizable(ctx, r.cluster)
	all, err := readAll(query) // this node may lag behind the apply that has named the group
	if err != nil {
		return "", err
	}
	group, undeclared := namesOf(all).resolve(receive.Topic, receive.Group)
	if undeclared {
		err = checkReplay(query, receive)
	}
	return group, err
}
