package kv

import (
	"bytes"
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv/keyevent"
)

type sortOptions struct {
	descending, alpha, unsorted, stores bool
	by, destination                     []byte
	gets                                [][]byte
	offset, count                       int64
}

func parseSortOptions(args [][]byte, mayStore bool) sortOptions {
	o := sortOptions{count: -1}
	for i := 0; i < len(args); i++ {
		switch option, more := lower(args[i]), len(args)-1-i; {
		case option == "asc", option == "desc":
			o.descending = option == "desc"
		case option == "alpha":
			o.alpha = true
		case option == "limit" && more >= 2:
			o.offset, o.count = intArg(args[i+1]), intArg(args[i+2])
			i += 2
		case option == "store" && more >= 1 && mayStore:
			i++
			o.stores, o.destination = true, args[i]
		case option == "by" && more >= 1:
			i++
			o.by, o.unsorted = args[i], o.unsorted || !bytes.Contains(args[i], []byte("*"))
		case option == "get" && more >= 1:
			i++
			o.gets = append(o.gets, args[i])
		default:
			fail(errSyntax)
		}
	}
	return o
}

// sortItem is an element with what it is sorted by: score, or with ALPHA text, which is null if its key is missing.
type sortItem struct {
	element []byte
	score   float64
	text    []byte
	null    bool
}

// cmdSort returns SORT or SORT_RO. ALPHA compares bytes, as Valkey does in the C locale.
func cmdSort(mayStore bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		o := parseSortOptions(args[2:], mayStore)
		source := k.open(args[1])
		if o.unsorted && source.kind == KindSet && (o.stores || k.InScript && k.Level >= feature.Level4) {
			o.unsorted, o.alpha, o.by = false, true, nil
		}
		items := k.sortedItems(source, &o)
		if len(o.gets) == 0 {
			o.gets = [][]byte{[]byte("#")}
		}
		var values []Value
		var result [][]byte
		if n := k.capacity(len(items) * len(o.gets)); o.stores {
			result = make([][]byte, 0, n)
		} else {
			values = make([]Value, 0, n)
		}
		for _, item := range items {
			for _, pattern := range o.gets {
				switch value, found := k.lookupPattern(pattern, item.element); {
				case o.stores:
					k.spend(elementWork + len(value))
					result = append(result, value)
				case found:
					values = append(values, k.bulk(value))
				default:
					k.reserve(0)
					values = append(values, Null)
				}
			}
		}
		if !o.stores {
			return Array(values)
		}
		l := k.listOf(k.overwrite(o.destination))
		var b batch
		for _, value := range result {
			b.add(k, l.element(value))
		}
		l.push(true, b)
		l.save()
		k.notifyStore(keyevent.List, "sortstore", l.head.o)
		return Int(b.count)
	}
}

// limit returns the range that LIMIT selects among n elements.
func (o *sortOptions) limit(n int) (from, to int) {
	from = atMost(max(o.offset, 0), n)
	if o.count < 0 {
		return from, n
	}
	return from, from + atMost(o.count, n-from)
}

// sortedItems returns the elements of a key that the options select, in their order.
func (k *Keyspace) sortedItems(source *object, o *sortOptions) (items []sortItem) {
	var size int
	var walk func(from, to int, reverse bool, visit visitor)
	var element func(e entry) []byte
	switch source.kind {
	case KindNone:
		return nil
	case KindList:
		l := k.listOf(source)
		size, walk, element = l.len(), l.walk, l.valueOf
	case KindSet, KindZSet:
		set := operand{tree: k.treeOf(source)}
		size, element = set.count, func(e entry) []byte { return set.parse(e).member }
		walk = func(from, to int, reverse bool, visit visitor) { set.walk(from, to, reverse, visit) }
	default:
		fail(errWrongType)
	}
	read := func(from, to int) {
		items = make([]sortItem, 0, k.capacity(to-from))
		walk(from, to, false, func(e entry) bool {
			items = append(items, sortItem{element: element(e)})
			k.spend(writeWork)
			return true
		})
	}
	from, to := o.limit(size)
	reversed := o.unsorted && o.descending && source.kind != KindSet
	switch {
	case !o.unsorted || k.Level < feature.Level10: // the work is part of the log format
		read(0, size)
	case reversed:
		read(size-to, size-from)
		from, to = 0, to-from
	default:
		read(from, to)
		from, to = 0, to-from
	}
	if reversed {
		slices.Reverse(items)
	} else if !o.unsorted {
		k.sort(items, o)
	}
	return items[from:to]
}

func (k *Keyspace) sort(items []sortItem, o *sortOptions) {
	for i := range items {
		item := &items[i]
		text, found := item.element, true
		if o.by != nil {
			text, found = k.lookupPattern(o.by, item.element)
		}
		if o.alpha {
			item.text, item.null = text, !found
		} else if found {
			item.score = floatArg(text, "ERR One or more scores can't be converted into double")
		}
	}
	slices.SortFunc(items, func(a, b sortItem) int {
		if o.descending {
			a, b = b, a
		}
		return cmp.Or(cmp.Compare(a.score, b.score), btoi(b.null)-btoi(a.null), bytes.Compare(a.text, b.text), bytes.Compare(a.element, b.element))
	})
}

// lookupPattern returns what a pattern of BY or GET names for an element: the element for #, the string in a key whose first * is
// replaced by the element, or with ->field after the * a field of that hash.
func (k *Keyspace) lookupPattern(pattern, element []byte) ([]byte, bool) {
	if string(pattern) == "#" {
		return element, true
	}
	k.spend(len(pattern) + len(element))
	before, after, found := bytes.Cut(pattern, []byte("*"))
	if !found {
		return nil, false
	}
	suffix, field, _ := bytes.Cut(after, []byte("->"))
	if len(field) == 0 {
		suffix = after
	}
	switch o := k.open(slices.Concat(before, element, suffix)); {
	case o.kind == KindString && len(field) == 0:
		return k.stringOf(o), true
	case o.kind == KindHash && len(field) > 0:
		h := k.hashOf(o)
		f, found := h.get(field)
		return h.valueOf(f), found
	}
	return nil, false
}
