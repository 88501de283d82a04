// Package streamcmd parses the stream commands and Tercet's extensions of them into operations, and
// formats their replies.
//
// When a command has several errors, it reports the same one as Valkey. Where Valkey checks the key
// before the arguments, an invalid argument therefore becomes a query for the key.
package streamcmd

import (
	"errors"

	"tercet.dev/tercet/compat/internal/cluster/clusterstate"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
)

// Parser is what parsing needs beside the arguments. A connection or script runner has one of its own.
type Parser struct {
	Cluster *clusterstate.Cache
	// Query reads the state that the command would see. It only decides between two errors.
	Query func(proto.Query) (proto.Answer, error)
	// add is reused for each XADD, which then allocates nothing.
	add proto.StreamAdd
}

// Command is a stream command. It has either Parse or Help.
type Command struct {
	// Parse takes arguments of the right number, with qualified keys. The text of an error is the reply.
	Parse func(p *Parser, args [][]byte) (operation.Op, error)
	Help  func() []string
	Audit operation.Auditing
	// Effects is what the planner knows before it has seen the arguments.
	Effects pipeline.Effects
}

const (
	reads, lists    = pipeline.Reads, pipeline.Reads | pipeline.Unbounded
	writes, removes = pipeline.Writes, pipeline.Writes | pipeline.RemovesEntries
	scriptable      = pipeline.Scriptable
	entries         = pipeline.ReturnsEntries
)

var (
	trimmingAdd = &proto.StreamAdd{Trim: proto.Trim{By: proto.TrimMaxLen}}
	xgroup      = effectsOf(&proto.StreamGroup{})
)

// effectsOf derives the effects of a write from the engine's description of it.
func effectsOf(cmd proto.Command) pipeline.Effects {
	use, _ := proto.UseOf(cmd)
	e := writes
	if use.Removes {
		e |= removes
	}
	if use.Traits.Has(trait.Delivers) {
		e |= entries
	}
	return e
}

// Commands has the stream commands by their name in the catalog.
var Commands = map[string]Command{
	"tercet|cancel":         {Parse: buildCancel, Effects: writes, Audit: operation.Audited},
	"tercet|drop":           {Parse: buildParkedOp(proto.Drop), Effects: removes, Audit: operation.Audited},
	"tercet|getgroup":       {Parse: buildGetGroup, Effects: reads},
	"tercet|getstream":      {Parse: buildGetStream, Effects: reads},
	"tercet|help":           {Help: tercetHelp},
	"tercet|parked":         {Parse: buildParked, Effects: lists | entries},
	"tercet|redrive":        {Parse: buildParkedOp(proto.Redrive), Effects: writes, Audit: operation.Audited},
	"tercet|setgroup":       {Parse: buildSetGroup, Effects: writes, Audit: operation.Audited},
	"tercet|setstream":      {Parse: buildSetStream, Effects: removes, Audit: operation.Audited},
	"xack":                  {Parse: buildXAck, Effects: effectsOf(&proto.StreamAck{}) | scriptable},
	"xackdel":               {Parse: buildXAckDel, Effects: effectsOf(&proto.StreamAck{Delete: true}) | scriptable, Audit: operation.AuditedRateLimited},
	"xadd":                  {Parse: buildXAdd, Effects: effectsOf(trimmingAdd) | scriptable, Audit: operation.AuditedRateLimited},
	"xautoclaim":            {Parse: buildXAutoClaim, Effects: effectsOf(&proto.StreamAutoClaim{})},
	"xclaim":                {Parse: buildXClaim, Effects: effectsOf(&proto.StreamClaim{})},
	"xdel":                  {Parse: buildXDel, Effects: effectsOf(&proto.StreamDelete{}) | scriptable, Audit: operation.AuditedRateLimited},
	"xdelex":                {Parse: buildXDelEx, Effects: effectsOf(&proto.StreamDelete{}) | scriptable, Audit: operation.AuditedRateLimited},
	"xgroup|create":         {Parse: buildXGroupPosition(proto.GroupCreate), Effects: xgroup, Audit: operation.Audited},
	"xgroup|createconsumer": {Parse: buildXGroup(proto.GroupAddConsumer), Effects: xgroup},
	"xgroup|delconsumer":    {Parse: buildXGroup(proto.GroupDelConsumer), Effects: xgroup, Audit: operation.Audited},
	"xgroup|destroy":        {Parse: buildXGroup(proto.GroupDestroy), Effects: xgroup, Audit: operation.Audited},
	"xgroup|help":           {Help: func() []string { return xgroupHelp }},
	"xgroup|setid":          {Parse: buildXGroupPosition(proto.GroupSetID), Effects: xgroup, Audit: operation.Audited},
	"xinfo|consumers":       {Parse: buildXInfoConsumers, Effects: lists},
	"xinfo|groups":          {Parse: buildXInfoGroups, Effects: reads},
	"xinfo|help":            {Help: func() []string { return xinfoHelp }},
	"xinfo|stream":          {Parse: buildXInfoStream, Effects: lists | entries | scriptable},
	"xlen":                  {Parse: buildXLen, Effects: reads | scriptable},
	"xnack":                 {Parse: buildXNack, Effects: effectsOf(&proto.StreamNack{}) | scriptable},
	"xpending":              {Parse: buildXPending, Effects: reads},
	"xrange":                {Parse: buildRange(false), Effects: lists | entries | scriptable},
	"xread":                 {Parse: buildXRead, Effects: lists | entries | scriptable},
	"xreadgroup":            {Parse: buildXReadGroup, Effects: effectsOf(&proto.StreamReadGroup{})},
	"xrevrange":             {Parse: buildRange(true), Effects: lists | entries | scriptable},
	"xsetid":                {Parse: buildXSetID, Effects: effectsOf(&proto.StreamSetID{})},
	"xtrim":                 {Parse: buildXTrim, Effects: effectsOf(&proto.StreamTrim{}) | scriptable, Audit: operation.AuditedRateLimited},
}

func fail(text string) (operation.Op, error) { return operation.Op{}, errors.New(text) }

// Detach returns a shallow copy of an XADD command, because a Parser reuses that struct for its next XADD. Other commands are
// returned as they are. The copy still aliases the arguments.
func Detach(cmd proto.Command) proto.Command {
	if add, ok := cmd.(*proto.StreamAdd); ok {
		copied := *add
		return &copied
	}
	return cmd
}
