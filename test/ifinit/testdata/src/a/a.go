package a

var (
	errs          struct{ OK int }
	n, code       int
	ok, pinned    bool
	err, closeErr error
	m             map[int]int
	r             struct{ err error }
)

func f() error           { return nil }
func missing(error) bool { return false }

func allowed() {
	if n > 0 {
	}
	if v := n + 1; pinned && v > 0 {
	}
	if err = f(); err != nil {
	} else if closeErr = f(); missing(closeErr) {
	}
	if r.err = f(); r.err == nil || pinned {
	}
	if n, ok = m[0]; !ok {
	}
	if code = n; code != errs.OK {
	}
}

func reported(c chan int) {
	if pinned = true; ok { // want "a line of its own"
	}
	if n = m[0]; n > 0 { // want "a line of its own"
	}
	if err = f(); pinned { // want "a line of its own"
	}
	if r.err = err; err != nil { // want "a line of its own"
	}
	if n = code; code != errs.OK { // want "a line of its own"
	}
	if code += n; code != errs.OK { // want "a line of its own"
	}
	if n++; n > 3 { // want "a line of its own"
	}
	if f(); err != nil { // want "a line of its own"
	}
	if c <- 1; ok { // want "a line of its own"
	}
}

func chain() {
	if ok {
		n = 1
	} else if n++; pinned { // want "a line of its own"
		n = 2
	} else if n--; n > 0 {
		n = 3
	} else {
		n = 4
	}
}

func labelled() {
again:
	if n++; n < 3 { // want "a line of its own"
		goto again
	}
}

func commented() {
	// Above.
	if /* before */ n++; // want "a line of its own"
	// Between.
	n > 0 {
	}
}

func nested() {
	if func() { // want "a line of its own"
		if n++; ok { // want "a line of its own"
		}
	}(); pinned {
	}
}
