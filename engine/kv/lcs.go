package kv

// cellWork is the work for one pair of positions.
const cellWork = 8

// cellsMax bounds the table to 64 MiB, whatever the budget.
const cellsMax = 32 << 20

// cmdLCS computes a longest common subsequence by dynamic programming. Among several it chooses the one that Valkey does.
func cmdLCS(k *Keyspace, args [][]byte) Value {
	var texts [2][]byte
	for i := range texts {
		o := k.open(args[1+i])
		if o.kind != KindString && o.kind != KindNone {
			fail("ERR The specified keys must contain string values")
		}
		texts[i] = k.stringOf(o)
	}
	var wantLen, wantIndexes, withMatchLen bool
	var minMatchLen int64
	for i := 3; i < len(args); i++ {
		switch option := lower(args[i]); {
		case option == "len":
			wantLen = true
		case option == "idx":
			wantIndexes = true
		case option == "withmatchlen":
			withMatchLen = true
		case option == "minmatchlen" && i+1 < len(args):
			i++
			minMatchLen = intArg(args[i])
		default:
			fail(errSyntax)
		}
	}
	if wantLen && wantIndexes {
		fail("ERR If you want both the length and indexes, please just use IDX.")
	}

	// lengths[i*width+j] is the result for a[:i] and b[:j]. cellsMax keeps it within 16 bits.
	a, b := texts[0], texts[1]
	width := len(b) + 1
	k.spend((len(a) + 1) * width * cellWork)
	if (len(a)+1)*width > cellsMax {
		fail("ERR the strings are too long for LCS: the limit for the product of their lengths is 33 million")
	}
	lengths := make([]uint16, (len(a)+1)*width)
	for i := range a {
		above, row := lengths[i*width:], lengths[(i+1)*width:]
		for j := range b {
			if a[i] == b[j] {
				row[j+1] = above[j] + 1
			} else {
				row[j+1] = max(above[j+1], row[j])
			}
		}
	}
	total := int(lengths[len(lengths)-1])
	if wantLen {
		return Int(total)
	}

	common, left := make([]byte, total), total
	var matches []Value
	for i, j := len(a), len(b); left > 0; {
		run := 0
		for ; i > 0 && j > 0 && a[i-1] == b[j-1]; run++ {
			i, j, left = i-1, j-1, left-1
			common[left] = a[i]
		}
		switch {
		case run == 0 && lengths[(i-1)*width+j] > lengths[i*width+j-1]:
			i--
		case run == 0:
			j--
		case int64(run) >= minMatchLen:
			match := []Value{Array([]Value{Int(i), Int(i + run - 1)}), Array([]Value{Int(j), Int(j + run - 1)}), Int(run)}
			matches = append(matches, Array(match[:2+btoi(withMatchLen)]))
		}
	}
	if !wantIndexes {
		return k.bulk(common)
	}
	k.reserve(len(matches) * 8 * replyOverhead)
	return Map([]Value{Bulk([]byte("matches")), Array(matches), Bulk([]byte("len")), Int(total)})
}
