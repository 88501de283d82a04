package proto

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// Watch is a watched key and its KeyInfo.Version at the time of WATCH.
type Watch struct {
	Key     string
	Version uint64
}

func (f coder) watches(v *[]Watch) coder {
	return list(f, v, 2, func(w *Watch, f coder) coder { return f.text(&w.Key).uvarint(&w.Version) })
}

// ExecOp is one operation of a transaction: a write (Command) or a read (Query).
type ExecOp struct {
	Command Command
	Query   *Query
}

// Exec applies several operations atomically. Result.Stream.Exec has a result for each, and a failed one does not affect the others. If a
// watched key has changed, nothing runs and the code is errs.KeyChanged. It cannot contain blocking commands or another Exec.
// If a missing key has been watched for too long to tell, the code is errs.Conflict.
//
// Reads are answered on the node that proposed the entry. A retry of an applied Exec with reads therefore returns errs.OutcomeUnknown,
// except from feature level 3 on if they are all QueryCall, QueryKeys or QueryString.
type Exec struct {
	Ops     []ExecOp
	Watches []Watch
}

// Kind implements Command.
func (c *Exec) Kind() Kind { return CmdExec }

// AppendTo implements Command.
func (c *Exec) AppendTo(b []byte) []byte {
	b = binary.AppendUvarint(encoder(b, CmdExec).watches(&c.Watches).b, uint64(len(c.Ops)))
	var op []byte
	for _, o := range c.Ops {
		if o.Query != nil {
			op = AppendQuery(op[:0], o.Query)
		} else {
			op = o.Command.AppendTo(op[:0])
		}
		b = codec.AppendBytes(codec.AppendBool(b, o.Query != nil), op)
	}
	return b
}

func decodeExec(r *Reader) Command {
	x := &Exec{Watches: r.ExecWatches()}
	for range r.Count(2) {
		it := r.ExecItem()
		if r.Failed {
			break
		}
		op, err := it.Decode()
		if err != nil {
			r.Fail()
			break
		}
		x.Ops = append(x.Ops, op)
	}
	return x
}

func inspectExec(r Reader) (info CommandInfo, err error) {
	r.ExecWatches()
	for range r.Count(2) {
		it := r.ExecItem()
		if _, _, err := it.Check(); err != nil {
			return info, err
		}
		info.Stores = info.Stores || !it.Read && Stores(it.Bytes)
		info.WritesKeys = info.WritesKeys || !it.Read && Kinds[it.Bytes[0]].writesKeys
		info.Manages = info.Manages || !it.Read && Kinds[it.Bytes[0]].manages
	}
	return info, r.Err()
}

// ExecItem is one command of an encoded transaction. At is its distance in bytes from the end of the Exec.
type ExecItem struct {
	Read  bool
	Bytes []byte
	At    int
}

// ExecWatches reads an Exec's watched keys, which precede its operations.
func (r *Reader) ExecWatches() (watches []Watch) {
	*r = decoder(*r).watches(&watches).reader()
	return watches
}

// ExecItem reads the next operation of an Exec without decoding it.
func (r *Reader) ExecItem() ExecItem {
	it := ExecItem{Read: r.Bool()}
	n := r.Uvarint()
	it.At = len(r.Rest)
	it.Bytes = r.Take(n)
	return it
}

// Decode decodes the operation. A command that is not allowed in a transaction, such as a blocking read, gives ErrMalformed.
func (it *ExecItem) Decode() (ExecOp, error) {
	if it.Read {
		q, err := DecodeQuery(it.Bytes)
		return ExecOp{Query: &q}, err
	}
	if len(it.Bytes) == 0 || !Kinds[it.Bytes[0]].InExec {
		return ExecOp{}, ErrMalformed
	}
	c, err := DecodeCommand(it.Bytes)
	if p, ok := c.(*StreamReadGroup); ok && p.Park {
		return ExecOp{}, ErrMalformed
	}
	return ExecOp{Command: c}, err
}

// Check validates the item as Decode would. For an XADD of a large entry it also returns the upload ID. It does not allocate a StreamAdd,
// because a transaction may hold thousands.
func (it *ExecItem) Check() (upload uint64, large bool, err error) {
	if it.Read || len(it.Bytes) == 0 || Kind(it.Bytes[0]) != CmdStreamAdd {
		_, err := it.Decode()
		return 0, false, err
	}
	_, r, err := OpenCommand(it.Bytes)
	if err != nil {
		return 0, false, err
	}
	var v AddView
	var rec Record
	v.walk(&r, &rec)
	if err := r.Err(); err != nil || v.Flags&RecordLarge == 0 {
		return 0, false, err
	}
	return rec.Large(0).Upload, true, nil
}

// ExecResult is the result of one operation of a transaction. A read has an Answer unless Result.Code is an error.
type ExecResult struct {
	Result Result
	Answer *Answer

	// unrecorded marks a read whose answer the client session does not keep for a retry. Every node sets it, even one that skips the read.
	unrecorded bool
}

func (x *ExecResult) layout(f coder) coder {
	hasAnswer := x.Answer != nil
	f = nestedResult(&x.Result, f.flags(&x.unrecorded, &hasAnswer))
	if hasAnswer {
		f = f.nested(allocate(&x.Answer).layout)
	}
	return f
}

// Unrecorded returns a pointer to r's flag that marks a read whose answer the client session does not record for a retry.
func Unrecorded(r *ExecResult) *bool { return &r.unrecorded }
