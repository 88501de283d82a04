package server

import (
	"context"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// DeclaredGroups knows the groups that manifests have declared.
type DeclaredGroups interface {
	// Resolve returns the group that a consumer's name stands for. guarded is set if no manifest declares it, so that a worker needs
	// Admit to create it. The result may be stale.
	Resolve(topic, name string) (group string, guarded bool)
	// Aliases returns the other names that stand for a group.
	Aliases(topic, group string) []string
	// Admit returns the group that a worker's receive may create, or an error if that would run finished messages again and the
	// receive names no start. It first creates those of the worker's other groups that would not.
	Admit(ctx context.Context, receive *proto.Receive, namesStart bool, others []string) (group string, err error)
}

// resolvingGroup makes a route serve the group that a renamed consumer has kept.
func (s *Server) resolvingGroup(handle handler) handler {
	if s.declared == nil {
		return handle
	}
	return func(x *exchange) *errs.Error {
		x.Group, x.guarded = s.declared.Resolve(x.Topic, x.Group)
		return handle(x)
	}
}

// needsAdmission reports whether a receive must call admitGroup to create its group.
func (x *exchange) needsAdmission() bool {
	h := x.R.Header
	return x.guarded && h[workerHeader] != nil && (h[wire.HeaderCursorFallback] == nil || h[wire.HeaderWorkerGroups] != nil)
}

// workerGroupsMax bounds the groups that one receive creates beside its own. Further ones are admitted by their own receives.
const workerGroupsMax = 100

// admitGroup lets a receive create its group, which it has found to be missing.
func (x *exchange) admitGroup(receive *proto.Receive) *errs.Error {
	ctx, cancel := x.CommandContext()
	defer cancel()
	others := strings.Split(x.R.Header.Get(wire.HeaderWorkerGroups), ",")
	others = slices.DeleteFunc(others, func(name string) bool { return !request.ValidName(name) }) // its own receive reports that
	group, err := x.s.declared.Admit(ctx, receive, x.R.Header[wire.HeaderCursorFallback] != nil, others[:min(len(others), workerGroupsMax)])
	if err != nil {
		return errs.From(err)
	}
	x.Group, receive.Group, receive.Existing = group, group, false
	return nil
}
