package admin

import (
	"context"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// messageScopes admit a request that changes single messages, for which mayChangeMessages then requires admin or both of the
// others. A token with both can already discard a message, and publish it again.
const messageScopes = auth.Admin | auth.Publish | auth.Receive

func mayChangeMessages(x *request.Context) *errs.Error {
	has := func(scope auth.Access) bool { return x.Principal.Allows(scope, x.Topic) }
	if has(auth.Admin) || has(auth.Publish) && has(auth.Receive) {
		return nil
	}
	return errs.New(errs.Forbidden, "the token needs the scope admin, or both publish and receive, for topic %s", x.Topic)
}

// newJob returns the command for the request's group, if the token and the cluster allow it.
func newJob(x *request.Context, op proto.JobOp) (*proto.Job, *errs.Error) {
	if e := mayChangeMessages(x); e != nil {
		return nil, e
	}
	what := "cancelling a message in a group"
	if op == proto.RetryJob {
		what = "retrying a message"
	}
	return &proto.Job{Topic: x.Topic, Group: x.Group, Op: op}, x.NeedLevel(feature.Level10, what)
}

// cancelJob and retryJob handle POST /v1/topics/{topic}/groups/{group}/messages/{messageId}/cancel and …/retry.
func cancelJob(x *request.Context) (any, *errs.Error) { return changeJob(x, proto.CancelJob) }
func retryJob(x *request.Context) (any, *errs.Error)  { return changeJob(x, proto.RetryJob) }

func changeJob(x *request.Context, op proto.JobOp) (any, *errs.Error) {
	c, e := newJob(x, op)
	if e != nil {
		return nil, e
	}
	e = rejectBody(x)
	if e != nil {
		return nil, e
	}
	id, _, e := x.ParseMessageID(x.Param("messageId"))
	if e != nil {
		return nil, e
	}
	c.IDs = []proto.MessageID{id.Original()}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) { return nil, applyJob(ctx, x, c) })
}

// proposeJob applies a command. It returns once no worker can start a cancelled message from its buffer any more.
func proposeJob(ctx context.Context, x *request.Context, c *proto.Job) (raft.Reply, *errs.Error) {
	reply, e := x.ProposeContext(ctx, raft.Proposal{Command: c.AppendTo(nil)})
	if e == nil {
		syncutil.Sleep(x.R.Context(), reply.RetryAfter)
	}
	return reply, e
}

// applyJob applies a command for one message.
func applyJob(ctx context.Context, x *request.Context, c *proto.Job) *errs.Error {
	reply, e := proposeJob(ctx, x, c)
	if e != nil {
		return e
	}
	if code := reply.Codes[0]; code != errs.AlreadyAcknowledged {
		return jobError(x, code)
	}
	// A restore is refused if another may have overtaken it, and then starts again from the message's state.
	retries := c.Op == proto.RetryJob || c.Op == proto.RestoreJob && c.Restores != uint64(reply.Count)
	// To cancel a cancelled message is no error, so that a client can repeat the request.
	switch state, e := stateInGroup(ctx, x, c.IDs[0]); {
	case e != nil, state == proto.StateCancelled && c.Op == proto.CancelJob:
		return e
	case state == proto.StateCancelled && retries && x.NeedLevel(feature.Level11, "") == nil:
		c.Op, c.Restores = proto.RestoreJob, uint64(reply.Count)
		return applyJob(ctx, x, c)
	default:
		return errs.New(errs.Conflict, "the group has finished with the message: it is %s", state).WithHint("to run it again, send it again")
	}
}

// jobError explains the engine's code for a message with which the group has not finished.
func jobError(x *request.Context, code errs.Code) *errs.Error {
	switch code {
	case errs.OK:
		return nil
	case errs.NotYetVisible:
		return errs.New(errs.Conflict, "the message is delayed, so no group has it yet").WithHint("cancel or move it without a group")
	case errs.LeasedElsewhere:
		return errs.New(errs.Conflict, "the message is running").WithHint("wait for its result")
	case errs.Conflict:
		return errs.New(errs.Conflict, "the group does not take the messages of this message's deployment").WithHint("name another group")
	default:
		return notInTopic(errs.Of(code), x.Topic)
	}
}

// stateInGroup returns how the request's group has finished with a message. A command's result cannot say that, because replicas
// remember it for different times.
func stateInGroup(ctx context.Context, x *request.Context, id proto.MessageID) (proto.MessageState, *errs.Error) {
	t, e := x.Query(ctx, query.Timeline{Topic: x.Topic, ID: id})
	if t != nil {
		if i := slices.IndexFunc(t.Groups, func(g proto.GroupTimeline) bool { return g.Group == x.Group }); i >= 0 {
			return t.Groups[i].State, e
		}
	}
	return proto.StateFinished, e
}

// cancelJobs handles POST /v1/topics/{topic}/groups/{group}/cancel.
func cancelJobs(x *request.Context) (any, *errs.Error) {
	c, e := newJob(x, proto.CancelJob)
	if e != nil {
		return nil, e
	}
	var in wire.Cancel
	e = x.ReadJSON(&in)
	if e != nil {
		return nil, e
	}
	c.DryRun = in.DryRun
	switch {
	case (len(in.MessageIDs) == 0) == (in.Key == ""):
		return nil, errs.New(errs.InvalidBody, "select messages either with messageIds or with key")
	case in.Key != "":
		s := keyScan{find: query.KeyMessages{Topic: x.Topic, Group: x.Group, Key: in.Key, After: in.After}, job: *c}
		e = s.run(x)
		return wire.Cancelled{Count: s.count, DryRun: in.DryRun, Next: s.find.After}, e
	case in.After != "":
		return nil, errs.New(errs.InvalidBody, "after needs key")
	}
	c.IDs, e = parseMessageIDs(x, in.MessageIDs)
	if e != nil {
		return nil, e
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		n, e := countChanged(ctx, x, c)
		return wire.Cancelled{Count: n, DryRun: in.DryRun}, e
	})
}

// countChanged applies a command, and returns the number of messages whose state allowed it.
func countChanged(ctx context.Context, x *request.Context, c *proto.Job) (n int, _ *errs.Error) {
	reply, e := proposeJob(ctx, x, c)
	for _, code := range reply.Codes {
		if code == errs.OK {
			n++
		}
	}
	return n, e
}
