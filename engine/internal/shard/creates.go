package shard

import (
	"slices"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/limits"
)

// smallDocument is the growth up to which a document does not count for Creates. The cluster needs such changes to operate.
const smallDocument = 1 << 10

// fewConsumers is the number of consumers up to which a new one does not count for Creates, so that new workers can drain a group.
const fewConsumers = 64

// fewDeployments is the same for the deployments of a group.
const fewDeployments = 256

// Creates reports whether an encoded command would add something that stays in memory: a topic, a group, a consumer, a deployment or a document.
func (sh *Shard) Creates(cmd []byte) bool {
	if inner := seal.Inner(cmd); len(inner) > 0 {
		cmd = inner
	}
	c, _ := proto.DecodeCommand(cmd) // a malformed command creates nothing
	return sh.CommandCreates(c)
}

// CommandCreates is Creates for a decoded command.
func (sh *Shard) CommandCreates(c proto.Command) bool {
	switch c := c.(type) {
	case *proto.UploadOpen:
		return c.Topic != "" && sh.lacksTopic(c.Topic)
	case *proto.KeyCopy:
		return !sh.lacksTopic(c.From)
	case *proto.Call:
		return len(c.Args) > 1 && string(c.Args[0]) == "copy" && !sh.lacksTopic(kv.Qualify(int(c.DB), c.Args[1]))
	case *proto.Receive:
		return sh.lacksPosition(c.Topic, c.Group, c.Deployment)
	case *proto.ReceiveID:
		return sh.lacksPosition(c.Topic, c.Group, c.Deployment)
	case *proto.Document:
		return len(c.Value) > sh.Documents.Size(c.Table, c.Key)+smallDocument
	case *proto.Exec:
		return slices.ContainsFunc(c.Ops, func(op proto.ExecOp) bool { return sh.CommandCreates(op.Command) })
	}
	u, _ := proto.UseOf(c)
	return u.AnyTopic(func(topic string) bool {
		return u.Traits.Has(trait.CreatesTopic) && sh.lacksTopic(topic) ||
			u.Traits.Has(trait.CreatesGroup) && sh.lacksGroup(topic, u.Group) ||
			u.Traits.Has(trait.CreatesConsumer) && sh.lacksConsumer(topic, u.Group, u.Consumer)
	})
}

func (sh *Shard) lacksTopic(name string) bool { return sh.Topics.ByName[name] == nil }

func (sh *Shard) lacksGroup(topic, name string) bool {
	g, _ := sh.Groups.Find(topic, name)
	return g == nil
}

// lacksPosition reports whether a receive would create its group, or the group's position for a deployment.
func (sh *Shard) lacksPosition(topic, group, deployment string) bool {
	g, _ := sh.Groups.Find(topic, group)
	return g == nil || deployment != "" && len(g.Cursors.Deployments()) >= fewDeployments && g.Cursors.Deployments()[proto.Deployment(deployment)] == nil
}

func (sh *Shard) lacksConsumer(topic, group, name string) bool {
	g, _ := sh.Groups.Find(topic, group)
	return g != nil && g.Consumers.Named(name) == nil && (g.Consumers.Len() >= fewConsumers || len(name) > limits.NameBytesMax)
}
