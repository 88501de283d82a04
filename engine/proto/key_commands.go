package proto

// KeyDelete is DEL and UNLINK: Result.Count is the number of keys removed.
type KeyDelete struct{ Keys []string }

// Kind implements Command.
func (c *KeyDelete) Kind() Kind { return CmdKeyDelete }

// AppendTo implements Command.
func (c *KeyDelete) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyDelete) layout(f coder) coder { return f.texts(&c.Keys) }

// KeyRename is RENAME, or RENAMENX with KeepTarget; Result.Count is 1 if it was done.
type KeyRename struct {
	From, To   string
	KeepTarget bool
}

// Kind implements Command.
func (c *KeyRename) Kind() Kind { return CmdKeyRename }

// AppendTo implements Command.
func (c *KeyRename) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyRename) layout(f coder) coder { return f.text(&c.From, &c.To).flags(&c.KeepTarget) }

// KeyCopy is COPY; Result.Count is 1 if it was done.
type KeyCopy struct {
	From, To string
	Replace  bool
}

// Kind implements Command.
func (c *KeyCopy) Kind() Kind { return CmdKeyCopy }

// AppendTo implements Command.
func (c *KeyCopy) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyCopy) layout(f coder) coder { return f.text(&c.From, &c.To).flags(&c.Replace) }

// When is the condition of an EXPIRE or SET.
type When uint8

// The conditions of EXPIRE and SET.
const (
	Always    When = 0
	IfAbsent  When = 1 // NX: EXPIRE only without an expiry, SET only without a key
	IfPresent When = 2 // XX: EXPIRE only with an expiry, SET only with a key
	IfGreater When = 3 // GT, EXPIRE only
	IfLess    When = 4 // LT, EXPIRE only
	IfSooner  When = 5 // XX LT: as IfLess, and only with an expiry
)

// ConditionHolds reports whether EXPIRE with this condition may replace the deadline old (0 for none) with at.
func ConditionHolds(w When, old, at int64) bool {
	switch w {
	case IfAbsent:
		return old == 0
	case IfPresent:
		return old != 0
	case IfGreater:
		return old != 0 && at > old
	case IfLess:
		return old == 0 || at < old
	case IfSooner:
		return old != 0 && at < old
	}
	return true
}

// Deadline is when a key expires: Ms milliseconds from now or, if Absolute, at Unix time Ms.
// Without Set there is no deadline. The front end rejects values that overflow.
type Deadline struct {
	Set      bool
	Absolute bool
	Ms       int64
}

// ResolveDeadline converts a relative or absolute deadline to cluster time and wall time, as of now.
func ResolveDeadline(d Deadline, now Stamp) (cluster, wall int64) {
	const far = int64(1) << 60
	ms := min(max(d.Ms, -far), far)
	if d.Absolute {
		return now.Cluster + ms - now.Wall, ms
	}
	return now.Cluster + ms, now.Wall + ms
}

// KeyExpire is the EXPIRE family, and PERSIST if By is not set. Result.Count is 1 if it was done. A deadline
// that has passed deletes the key.
type KeyExpire struct {
	Key  string
	By   Deadline
	When When
}

// Kind implements Command.
func (c *KeyExpire) Kind() Kind { return CmdKeyExpire }

// AppendTo implements Command.
func (c *KeyExpire) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyExpire) layout(f coder) coder {
	return f.text(&c.Key).flags(&c.By.Set, &c.By.Absolute).varint(&c.By.Ms).enum((*uint8)(&c.When), 0, uint8(IfSooner))
}

// StringSet is SET. Result.Count is 1 if it was done. With Get, Result.Stream.Value is the old value, nil if there was
// no key, and errs.WrongType refuses a key that holds no string.
type StringSet struct {
	Key     string
	Value   []byte
	By      Deadline
	KeepTTL bool
	When    When
	Get     bool
}

// Kind implements Command.
func (c *StringSet) Kind() Kind { return CmdStringSet }

// AppendTo implements Command.
func (c *StringSet) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StringSet) layout(f coder) coder { return c.options(f).bytes(&c.Value) }

func (c *StringSet) options(f coder) coder {
	return f.text(&c.Key).flags(&c.By.Set, &c.By.Absolute).varint(&c.By.Ms).flags(&c.KeepTTL, &c.Get).
		enum((*uint8)(&c.When), 0, uint8(IfPresent))
}

// inspectStringSet checks the encoding without copying the value.
func inspectStringSet(r Reader) (CommandInfo, error) {
	var c StringSet
	r = c.options(decoder(r)).view(&c.Value).reader()
	return CommandInfo{}, r.Err()
}

// StringGetDel is GETDEL: Result.Stream.Value is nil if there was no key.
type StringGetDel struct{ Key string }

// Kind implements Command.
func (c *StringGetDel) Kind() Kind { return CmdStringGetDel }

// AppendTo implements Command.
func (c *StringGetDel) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StringGetDel) layout(f coder) coder { return f.text(&c.Key) }

// Flush is FLUSHALL: it deletes every key of every database, including topics created over HTTP. The replicated configuration is kept.
type Flush struct{}

// Kind implements Command.
func (c *Flush) Kind() Kind { return CmdFlush }

// AppendTo implements Command.
func (c *Flush) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Flush) layout(f coder) coder { return f }
