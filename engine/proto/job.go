package proto

// CmdJob is the kind of Job.
const CmdJob Kind = 24

// JobOp is what a Job command does with its messages.
type JobOp uint8

// The operations on single messages of a group.
const (
	// CancelJob ends a message in the group, and counts it as cancelled. A lease of the queue protocol stays until it is
	// settled or ends, and cannot be extended.
	CancelJob JobOp = 1
	// RetryJob makes a waiting message ready, and redrives a dead letter.
	RetryJob JobOp = 2
	// RestoreJob is RetryJob that also takes back a stored message with which the group has finished. Replicas do not
	// agree on how that happened, so the proposer checks that it was cancelled. It needs feature level 11.
	RestoreJob JobOp = 3
	// EraseJob names no group. It removes a message from the topic, whether it is delayed, stored or only a dead letter,
	// and the groups that had not finished with it count it as cancelled. It needs feature level 11.
	EraseJob JobOp = 4
)

// Job changes up to limits.ParkedPerCommandMax messages in one group. It needs feature level 10.
//
// Result.Codes has a code for each ID:
//   - errs.OK, also for the retry of a message that is ready;
//   - errs.MessageNotFound;
//   - errs.NotYetVisible for the retry of a delayed message that is not cancelled, and below feature level 11 for any;
//   - errs.AlreadyAcknowledged if the group has finished with it in any way, as by cancelling it;
//   - errs.LeasedElsewhere for the retry of a leased message;
//   - errs.Conflict if the group has set the message aside.
//
// After CancelJob and EraseJob, Result.RetryAfter is how long a worker that has received ahead may still start one of them.
// Result.Count is the number of messages that the group has ever restored.
type Job struct {
	Topic, Group string
	Op           JobOp
	IDs          []MessageID
	// DryRun only returns the codes.
	DryRun bool
	// Restores is, for RestoreJob, the Result.Count of a Job that was applied before the proposer's check. A message that
	// may have been restored since then is not restored again, and gets errs.AlreadyAcknowledged.
	Restores uint64
}

// Kind implements Command.
func (c *Job) Kind() Kind { return CmdJob }

// AppendTo implements Command.
func (c *Job) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Job) layout(f coder) coder {
	f = f.text(&c.Topic, &c.Group).enum((*uint8)(&c.Op), uint8(CancelJob), uint8(EraseJob))
	f = f.flags(&c.DryRun).messageIDs(&c.IDs)
	if c.Op == RestoreJob {
		f = f.uvarint(&c.Restores)
	}
	return f
}
