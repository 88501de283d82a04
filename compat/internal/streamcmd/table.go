// Package streamcmd parses the stream commands and Tercet's extensions of them into operations, and
// formats their replies.
//
// When a command has several errors, it reports the same one as Valkey. Where Valkey checks the key
// before the arguments, an invalid argument therefore becomes a query for the key.
package streamcmd

import (
	"errors"

	"tercet.dev/tercet/compat/internal/clusterstate"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/engine"
)

// Parser is what parsing needs beside the arguments. A connection or script runner has one of its own.
type Parser struct {
	Cluster *clusterstate.Cache
	// Query reads the state that the command would see. It only decides between two errors.
	Query func(*engine.Query) (engine.Answer, error)
	// add is reused for each XADD, which then allocates nothing.
	add engine.StreamAdd
}

// Command is a stream command. It has either Parse or Help.
type Command struct {
	// Parse takes arguments of the right number, with qualified keys. The text of an error is the reply.
	Parse func(p *Parser, args [][]byte) (operation.Op, error)
	Help  func() []string
	Audit operation.Auditing
}

// Commands has the stream commands by their name in the catalog.
var Commands = map[string]Command{
	"tercet|cancel":         {Parse: buildCancel, Audit: operation.Audited},
	"tercet|drop":           {Parse: buildParkedOp(engine.Drop), Audit: operation.Audited},
	"tercet|getgroup":       {Parse: buildGetGroup},
	"tercet|getstream":      {Parse: buildGetStream},
	"tercet|help":           {Help: tercetHelp},
	"tercet|parked":         {Parse: buildParked},
	"tercet|redrive":        {Parse: buildParkedOp(engine.Redrive), Audit: operation.Audited},
	"tercet|setgroup":       {Parse: buildSetGroup, Audit: operation.Audited},
	"tercet|setstream":      {Parse: buildSetStream, Audit: operation.Audited},
	"xack":                  {Parse: buildXAck},
	"xackdel":               {Parse: buildXAckDel, Audit: operation.AuditedRateLimited},
	"xadd":                  {Parse: buildXAdd, Audit: operation.AuditedRateLimited},
	"xautoclaim":            {Parse: buildXAutoClaim},
	"xclaim":                {Parse: buildXClaim},
	"xdel":                  {Parse: buildXDel, Audit: operation.AuditedRateLimited},
	"xdelex":                {Parse: buildXDelEx, Audit: operation.AuditedRateLimited},
	"xgroup|create":         {Parse: buildXGroupPosition(engine.GroupCreate), Audit: operation.Audited},
	"xgroup|createconsumer": {Parse: buildXGroup(engine.GroupAddConsumer)},
	"xgroup|delconsumer":    {Parse: buildXGroup(engine.GroupDelConsumer), Audit: operation.Audited},
	"xgroup|destroy":        {Parse: buildXGroup(engine.GroupDestroy), Audit: operation.Audited},
	"xgroup|help":           {Help: func() []string { return xgroupHelp }},
	"xgroup|setid":          {Parse: buildXGroupPosition(engine.GroupSetID), Audit: operation.Audited},
	"xinfo|consumers":       {Parse: buildXInfoConsumers},
	"xinfo|groups":          {Parse: buildXInfoGroups},
	"xinfo|help":            {Help: func() []string { return xinfoHelp }},
	"xinfo|stream":          {Parse: buildXInfoStream},
	"xlen":                  {Parse: buildXLen},
	"xnack":                 {Parse: buildXNack},
	"xpending":              {Parse: buildXPending},
	"xrange":                {Parse: buildRange(false)},
	"xread":                 {Parse: buildXRead},
	"xreadgroup":            {Parse: buildXReadGroup},
	"xrevrange":             {Parse: buildRange(true)},
	"xsetid":                {Parse: buildXSetID},
	"xtrim":                 {Parse: buildXTrim, Audit: operation.AuditedRateLimited},
}

func fail(text string) (operation.Op, error) { return operation.Op{}, errors.New(text) }

// Detach returns a shallow copy of an XADD command, because a Parser reuses that struct for its next XADD. Other commands are
// returned as they are. The copy still aliases the arguments.
func Detach(cmd engine.Command) engine.Command {
	if add, ok := cmd.(*engine.StreamAdd); ok {
		copied := *add
		return &copied
	}
	return cmd
}
