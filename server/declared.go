package server

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// DeclaredGroups knows the groups that manifests have declared.
type DeclaredGroups interface {
	// Resolve returns the group that a consumer's name stands for. undeclared is set if the topic has declared groups, and this is
	// none of them. The result may be stale.
	Resolve(topic, name string) (group string, undeclared bool)
	// Admit returns the group that a worker's receive may create, or an error if that would run finished messages again.
	Admit(ctx context.Context, receive *proto.Receive) (group string, err error)
}

// resolvingGroup makes a route serve the group that a renamed consumer has kept.
func (s *Server) resolvingGroup(handle handler) handler {
	if s.declared == nil {
		return handle
	}
	return func(x *exchange) *errs.Error {
		x.Group, x.undeclared = s.declared.Resolve(x.Topic, x.Group)
		return handle(x)
	}
}

// admitGroup lets a receive create its group, which it has found to be missing.
func (x *exchange) admitGroup(receive *proto.Receive) *errs.Error {
	ctx, cancel := x.CommandContext()
	defer cancel()
	group, err := x.s.declared.Admit(ctx, receive)
	if err != nil {
		return errs.From(err)
	}
	x.Group, receive.Group, receive.Existing = group, group, false
	return nil
}
