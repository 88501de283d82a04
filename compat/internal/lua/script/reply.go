package script

import (
	"fmt"
	"unsafe"

	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/engine/kv"
)

// replyDepthMax bounds the nesting of a script's reply. It leaves room below kv.Decode's bound for an enclosing EXEC.
const replyDepthMax = 30

// The keys of the tables that stand for typed replies.
var okKey, errKey, doubleKey, mapKey, setKey lua.LValue = lua.LString("ok"), lua.LString("err"), lua.LString("double"), lua.LString("map"), lua.LString("set")

// shares reports whether the script can use the host's bytes. Short ones are copied, because they may be part of a large buffer.
func (c call) shares(b []byte) bool { return c.req.Immutable && len(b) >= SharedBytesMin }

// SharedBytesMin is the length from which the VM shares strings with an Immutable request.
const SharedBytesMin = 4 << 10

func (c call) copyString(b []byte) lua.LValue {
	c.charge(len(b))
	if !c.shares(b) {
		b = c.appendSliced(make([]byte, 0, len(b)), asString(b))
	}
	c.heap.track(asString(b))
	return c.stringValue(asString(b))
}

// stringList makes KEYS or ARGV. The bytes are not charged: the size of a request bounds them.
func (c call) stringList(items [][]byte) *lua.LTable {
	t := c.newTable(len(items))
	for _, item := range items {
		c.heap.allocated += len(item)
		if !c.req.Immutable {
			item = c.appendSliced(make([]byte, 0, len(item)), asString(item))
		}
		fieldsOf(t).array = append(fieldsOf(t).array, c.stringValue(asString(item)))
	}
	return t
}

// fromReply converts the reply to a command, for the protocol version that the script has chosen.
func (c call) fromReply(v *kv.Value) lua.LValue {
	if c.resp == 3 {
		if converted := c.fromRESP3(v); converted != nil {
			return converted
		}
	}
	switch v.Type {
	case kv.TypeInt, kv.TypeBool:
		return integer(int(v.Int))
	case kv.TypeBulk, kv.TypeDouble:
		return c.copyString(v.Bytes)
	case kv.TypeStatus:
		return c.field(okKey, c.copyString(v.Bytes))
	case kv.TypeError:
		return c.field(errKey, c.copyString(v.Bytes))
	case kv.TypeNull, kv.TypeNullArray:
		return lua.LFalse
	}
	return c.fromItems(v.Items)
}

func (c call) fromItems(items []kv.Value) *lua.LTable {
	t := c.newTable(len(items))
	for i := range items {
		c.work(4)
		t.RawSetInt(i+1, c.fromReply(&items[i]))
	}
	return t
}

// fromRESP3 returns nil for the types that both versions convert alike.
func (c call) fromRESP3(v *kv.Value) lua.LValue {
	switch v.Type {
	case kv.TypeNull, kv.TypeNullArray:
		return lua.LNil
	case kv.TypeBool:
		return lua.LBool(v.Int != 0)
	case kv.TypeDouble:
		f, _ := parseNumber(string(v.Bytes))
		return c.field(doubleKey, lua.LNumber(f))
	case kv.TypeMap:
		t := c.newTable(0)
		for i := 0; i < len(v.Items); i += 2 {
			c.rawSet(t, c.fromReply(&v.Items[i]), c.fromReply(&v.Items[i+1]))
		}
		return c.field(mapKey, t)
	case kv.TypeSet:
		t := c.newTable(0)
		for i := range v.Items {
			c.rawSet(t, c.fromReply(&v.Items[i]), lua.LTrue)
		}
		return c.field(setKey, t)
	case kv.TypePairs:
		t := c.newTable(len(v.Items) / 2)
		for i := 0; i < len(v.Items); i += 2 {
			t.RawSetInt(i/2+1, c.fromItems(v.Items[i:i+2]))
		}
		return t
	}
	return nil
}

func (c call) replyItems(n int) []kv.Value {
	c.charge(n * int(unsafe.Sizeof(kv.Value{})))
	return c.emptyItems(n)
}

func (c call) countReply(s lua.LString) {
	c.replyBytes += len(s)
	if c.replyBytes > c.limit.reply {
		c.abort(fmt.Errorf("%w of %d MiB in its reply", ErrLimit, c.limit.reply>>20))
	}
}

// lineEscapes keep a status or an error on one line.
var lineEscapes = [256]string{'\r': " ", '\n': " "}

// toReply converts what a script returns. It counts every copy of a shared table or string, as the encoding has them all.
func (c call) toReply(value lua.LValue, depth int) kv.Value {
	c.work(2)
	switch v := value.(type) {
	case lua.LString:
		c.countReply(v)
		return kv.Bulk(asBytes(string(v)))
	case lua.LNumber:
		return kv.Int(toInt64(float64(v)))
	case lua.LBool:
		if c.resp == 3 {
			return kv.Bool(bool(v))
		}
		if v {
			return kv.Int(1)
		}
	case *lua.LTable:
		if depth == replyDepthMax {
			return kv.Error("ERR reached lua stack limit")
		}
		if reply, ok := c.toTypedReply(v, depth); ok {
			return reply
		}
		n := 0
		for getIndex(v, n+1) != lua.LNil {
			n++
		}
		items := c.replyItems(n)
		for i := range n {
			items = append(items, c.toReply(getIndex(v, i+1), depth+1))
		}
		return kv.Array(items)
	}
	return kv.Null
}

// verbatim returns a verbatim string. The format is cut or padded to three bytes.
func (c call) verbatim(format string, s lua.LString) kv.Value {
	c.countReply(s)
	head := []byte("   :")
	copy(head[:3], format)
	b := c.buffer()
	b.add(string(head))
	b.add(string(s))
	return kv.Value{Type: kv.TypeVerbatim, Bytes: b.bytes}
}

// toTypedReply converts a table such as {ok = "OK"} or {map = {…}}.
func (c call) toTypedReply(t *lua.LTable, depth int) (kv.Value, bool) {
	line := func(typ kv.Type, s lua.LString) (kv.Value, bool) {
		c.countReply(s)
		b := c.buffer()
		b.addEscaped(string(s), &lineEscapes)
		return kv.Value{Type: typ, Bytes: b.bytes}, true
	}
	if s, ok := t.RawGetString("err").(lua.LString); ok {
		return line(kv.TypeError, s)
	}
	if s, ok := t.RawGetString("ok").(lua.LString); ok {
		return line(kv.TypeStatus, s)
	}
	if f, ok := t.RawGetString("double").(lua.LNumber); ok {
		return kv.Double(float64(f)), true
	}
	if s, ok := t.RawGetString("big_number").(lua.LString); ok {
		return line(kv.TypeBigNumber, s)
	}
	if v, ok := t.RawGetString("verbatim_string").(*lua.LTable); ok {
		format, hasFormat := v.RawGetString("format").(lua.LString)
		if s, ok := v.RawGetString("string").(lua.LString); ok && hasFormat {
			return c.verbatim(string(format), s), true
		}
	}
	if entries, ok := t.RawGetString("map").(*lua.LTable); ok {
		n, _, _ := c.shape(entries)
		items := c.replyItems(2 * n)
		for key, value := range c.entries(entries) {
			items = append(items, c.toReply(key, depth+1), c.toReply(value, depth+1))
		}
		return kv.Map(items), true
	}
	if members, ok := t.RawGetString("set").(*lua.LTable); ok {
		n, _, _ := c.shape(members)
		items := c.replyItems(n)
		for key := range c.entries(members) {
			items = append(items, c.toReply(key, depth+1))
		}
		return kv.Set(items), true
	}
	return kv.Null, false
}
