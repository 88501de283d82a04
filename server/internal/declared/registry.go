package declared

import (
	"context"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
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
	waiting waiting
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

// resolve is Registry.Resolve. Below feature level 11, only a topic with declared groups is guarded.
func (n names) resolve(topic, name string, level uint32) (group string, guarded bool) {
	if group, ok := n[topic][name]; ok {
		return group, false
	}
	return name, n[topic] != nil || level >= feature.Level11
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
func (r *Registry) Resolve(topic, name string) (group string, guarded bool) {
	return r.names.Load().resolve(topic, name, r.node.FeatureLevel())
}

// Aliases implements server.DeclaredGroups.
func (r *Registry) Aliases(topic, group string) (aliases []string) {
	for name, kept := range (*r.names.Load())[topic] {
		if kept == group && name != group {
			aliases = append(aliases, name)
		}
	}
	slices.Sort(aliases)
	return aliases
}

// Admit implements server.DeclaredGroups.
func (r *Registry) Admit(ctx context.Context, receive *proto.Receive, namesStart bool, others []string) (string, error) {
	query := documents.Linearizable(ctx, r.cluster)
	all, err := readAll(query) // this node may lag behind the apply that has named the group
	if err != nil {
		return "", err
	}
	declared, level := namesOf(all), r.node.FeatureLevel()
	group, guarded := declared.resolve(receive.Topic, receive.Group, level)
	if !guarded {
		return group, nil
	}
	groups, err := listGroups(query, receive.Topic)
	exists := func(name string) bool {
		return slices.ContainsFunc(groups, func(g proto.GroupInfo) bool { return g.Name == name })
	}
	if err != nil || exists(group) {
		return group, err
	}
	finisher, err := findFinisher(query, receive, groups)
	switch {
	case err != nil, finisher != "" && namesStart:
		return group, err
	case finisher != "":
		r.waiting.note(receive.Topic, group, finisher)
		return "", replayRefused(receive, finisher)
	}
	// Once this group has acknowledged a message, the others would be refused.
	for _, name := range others {
		if _, guarded := declared.resolve(receive.Topic, name, level); !guarded || exists(name) {
			continue
		}
		create := proto.GroupSet{Topic: receive.Topic, Group: name, Create: true}
		reply, err := r.cluster.Propose(ctx, raft.Proposal{Command: create.AppendTo(nil)})
		if err != nil {
			return "", err
		}
		if reply.Code != errs.OK {
			return "", errs.Of(reply.Code)
		}
	}
	return group, nil
}
