// Package glob matches Valkey's glob patterns in bounded time.
package glob

// Match reports whether s matches the pattern.
func Match(pattern, s string) bool {
	var steps int
	return MatchCounting(pattern, s, &steps)
}

// maxSteps bounds the work of one match.
const maxSteps = 1 << 20

// MatchCounting matches as KEYS does: * any run, ? any byte, [a-z] and [^a-z] classes, \ takes the next byte as it is.
// It goes back to the last * alone, so no pattern takes more than the product of the lengths. The steps it takes are
// added to steps; a pattern that needs more than maxSteps matches nothing: it was made to cost time.
func MatchCounting(p, s string, steps *int) bool {
	if len(p) > maxSteps {
		return false
	}
	most := *steps + maxSteps
	var star, from int
	haveStar := false
	i, k := 0, 0
	for k < len(s) {
		*steps++
		if *steps > most {
			return false
		}
		if i < len(p) && p[i] == '*' {
			haveStar, star, from = true, i, k
			i++
			continue
		}
		if i < len(p) {
			n, ok := matchByte(p[i:], s[k])
			*steps += n - 1 // a class takes as long as it is
			if ok {
				i += n
				k++
				continue
			}
		}
		if !haveStar {
			return false
		}
		from++
		i, k = star+1, from
	}
	for i < len(p) && p[i] == '*' {
		i++
	}
	return i == len(p)
}

// matchByte matches one byte against the head of a pattern and returns how much of the pattern that took.
func matchByte(p string, c byte) (int, bool) {
	switch p[0] {
	case '?':
		return 1, true
	case '\\':
		if len(p) > 1 {
			return 2, p[1] == c
		}
		return 1, c == '\\'
	case '[':
		i, not, match := 1, false, false
		if i < len(p) && p[i] == '^' {
			not = true
			i++
		}
		for {
			switch {
			case i >= len(p):
				return len(p), match != not
			case p[i] == '\\' && i+1 < len(p):
				i++
				match = match || p[i] == c
			case p[i] == ']':
				return i + 1, match != not
			case i+2 < len(p) && p[i+1] == '-':
				lo, hi := min(p[i], p[i+2]), max(p[i], p[i+2])
				match = match || c >= lo && c <= hi
				i += 2
			default:
				match = match || p[i] == c
			}
			i++
		}
	}
	return 1, p[0] == c
}
