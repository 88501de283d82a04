package render

import (
	"errors"
	"net"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Valkey's error texts for a key that is missing or of another type.
const (
	ErrNoKey     = "ERR no such key"
	ErrWrongType = "WRONGTYPE Operation against a key holding the wrong kind of value"
)

// ErrUnknownOutcome is the reply to a write that may or may not have been applied. The connection stays open.
const ErrUnknownOutcome = "ERR outcome unknown, the command may have been applied"

// ErrUnknownAdd replaces it for XADD, which has a safe way to retry.
const ErrUnknownAdd = "ERR outcome unknown, retry with IDMP"

// IsUnknown reports whether a command with this result or error may or may not have been applied.
func IsUnknown(r *proto.Result, err error) bool {
	if err != nil {
		return ErrorText(err) == ErrUnknownOutcome
	}
	return r.Code != errs.OK && CodeText(r.Code) == ErrUnknownOutcome
}

// ErrWatchTooOld is an error because clients take a null reply as proof that a key has changed.
var ErrWatchTooOld = errors.New("ERR too many keys were deleted since WATCH to tell whether a missing key has changed, try again")

// IsCommandResult reports whether an error code describes the command's own result, such as a missing key, so that the command's formatter
// writes the reply. Other codes describe a failure of the node or cluster.
func IsCommandResult(code errs.Code) bool {
	switch code {
	case errs.OK, errs.TopicNotFound, errs.GroupNotFound, errs.MessageNotFound, errs.WrongType, errs.GroupExists, errs.StreamIDTooLow, errs.StreamIDZero,
		errs.StreamExhausted, errs.StreamIDDeleted, errs.StreamCountTooLow, errs.KeyChanged, errs.ReservedConsumer, errs.Conflict:
		return true
	}
	return false
}

// ErrorText formats an error that is not specific to the command. Clients act on the first word: TRYAGAIN and CLUSTERDOWN mean that nothing
// happened and a retry is safe.
func ErrorText(err error) string {
	if errors.Is(err, net.ErrClosed) {
		return "ERR the connection is closed"
	}
	e := errs.From(err)
	if e.Outcome() == errs.Unknown {
		return ErrUnknownOutcome
	}
	return DetailText(e.Code, e.Text())
}

// CodeText returns the error reply for a code.
func CodeText(code errs.Code) string { return DetailText(code, code.Info().Text) }

// DetailText returns the error reply for a code with the given detail.
func DetailText(code errs.Code, text string) string {
	switch code {
	case errs.WrongType:
		return ErrWrongType
	case errs.TopicNotFound:
		return ErrNoKey
	case errs.GroupExists:
		return "BUSYGROUP Consumer Group name already exists"
	case errs.StreamIDTooLow:
		return "ERR The ID specified in XADD is equal or smaller than the target stream top item"
	case errs.StreamIDZero:
		return "ERR The ID specified in XADD must be greater than 0-0"
	case errs.StreamExhausted:
		return "ERR The stream has exhausted the last possible ID, unable to add more items"
	case errs.UnsettledLimit, errs.MemoryLimit, errs.TooManyTopics, errs.TooManyGroups:
		return "OOM command not allowed when used memory > 'maxmemory'. (" + text + ")"
	case errs.DiskFull:
		return "OOM " + text
	case errs.ZonesUnavailable:
		return "NOREPLICAS Not enough good replicas to write."
	case errs.NoLeader, errs.NotLeader:
		return "CLUSTERDOWN The cluster is down: " + text + ", nothing was done"
	case errs.Overloaded, errs.Draining:
		return "TRYAGAIN " + text + ", nothing was done"
	case errs.Moved: // not the prefix MOVED, which cluster clients follow
		return "ERR " + code.Info().Text + ": " + code.Info().Hint
	case errs.TooManyConsumers:
		return "ERR " + text + ": delete unused consumers with XGROUP DELCONSUMER, and reuse consumer names"
	case errs.InvalidName:
		if text == code.Info().Text {
			text += ": a key, group or consumer has at most " + strconv.Itoa(limits.KeyBytesMax) + " bytes, and a stream or group at least 1"
		}
	case errs.MessageTooLarge:
		if text == code.Info().Text {
			text = "Elements are too large to be stored"
		}
		return "ERR " + text
	case errs.OutcomeUnknown, errs.SessionClosed, errs.Internal:
		return ErrUnknownOutcome
	}
	return "ERR " + text
}

// UnknownCommand formats the error exactly as Valkey does, because client libraries match parts of it.
func UnknownCommand(args [][]byte) string {
	var b strings.Builder
	for _, a := range args[1:] {
		if b.Len() >= 128 {
			break
		}
		b.WriteString("'" + argv.Clip(a, 128-b.Len()) + "' ")
	}
	name := argv.Clip(args[0], 128)
	return "ERR unknown command '" + name + "', with args beginning with: " + b.String() + Alternative(strings.ToLower(name))
}

// SubscribedOnly returns the error for a command that a subscribed RESP2 client may not send.
func SubscribedOnly(name string) string {
	return "ERR Can't execute '" + strings.ReplaceAll(name, "|", " ") + "': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
}

// SubcommandSyntax returns the error for a subcommand with wrong options.
func SubcommandSyntax(a [][]byte) string {
	return "ERR unknown subcommand or wrong number of arguments for '" + argv.Clip(a[1], 128) + "'. Try " + strings.ToUpper(string(a[0])) + " HELP."
}

// NotInTransaction is the error for a command that MULTI does not take. It names a subcommand, whose siblings may be allowed.
func NotInTransaction(spec *command.Spec) string {
	if spec.Parent != nil {
		return "ERR Command '" + spec.Name + "' not allowed inside a transaction"
	}
	return "ERR Command not allowed inside a transaction"
}
