package kv

import (
	"math"
	"slices"
	"strconv"

	"tercet.dev/tercet/internal/errs"
)

var notInteger = Error("ERR value is not an integer or out of range")

// parseInt accepts what Valkey accepts: the canonical decimal form of a 64-bit integer, without a plus sign or leading zeros.
func parseInt(b []byte) (int64, bool) {
	var canonical [20]byte
	if len(b) > len(canonical) {
		return 0, false
	}
	n, err := strconv.ParseInt(string(b), 10, 64)
	return n, err == nil && string(strconv.AppendInt(canonical[:0], n, 10)) == string(b)
}

func strLen(db Reader, args [][]byte) (Value, error) {
	value, _, err := db.String(args[1])
	return Int(len(value)), err
}

// mget replies null for a key of another type, as for a missing one.
func mget(db Reader, args [][]byte) (Value, error) {
	values := make([]Value, len(args)-1)
	for i, key := range args[1:] {
		switch value, found, err := db.String(key); {
		case found:
			values[i] = Bulk(value)
		case err != nil && errs.CodeOf(err) != errs.WrongType:
			return Null, err
		}
	}
	return Array(values), nil
}

func setNX(db DB, args [][]byte) (Value, error) {
	if db.Exists(args[1]) {
		return Int(0), nil
	}
	return Int(1), db.SetString(args[1], args[2], NoTTL)
}

// setExpiring returns SETEX or PSETEX, whose TTL is given in units of that many milliseconds.
func setExpiring(unit int64) func(db DB, args [][]byte) (Value, error) {
	return func(db DB, args [][]byte) (Value, error) {
		ttl, ok := parseInt(args[2])
		if !ok {
			return notInteger, nil
		}
		if ttl <= 0 || ttl > (math.MaxInt64-db.Now())/unit {
			return Error("ERR invalid expire time in '" + string(args[0]) + "' command"), nil
		}
		return OK, db.SetString(args[1], args[3], ttl*unit)
	}
}

func getSet(db DB, args [][]byte) (Value, error) {
	old, found, err := db.String(args[1])
	if err != nil {
		return Null, err
	}
	reply := Null
	if found {
		if err := db.Reserve(len(old)); err != nil {
			return Null, err
		}
		reply = Bulk(old)
	}
	return reply, db.SetString(args[1], args[2], NoTTL)
}

func appendString(db DB, args [][]byte) (Value, error) {
	old, _, err := db.String(args[1])
	if err != nil {
		return Null, err
	}
	value := slices.Concat(old, args[2])
	return Int(len(value)), db.SetString(args[1], value, KeepTTL)
}

func incr(db DB, args [][]byte) (Value, error) { return add(db, args[1], 1) }

func decr(db DB, args [][]byte) (Value, error) { return add(db, args[1], -1) }

func incrBy(db DB, args [][]byte) (Value, error) {
	n, ok := parseInt(args[2])
	if !ok {
		return notInteger, nil
	}
	return add(db, args[1], n)
}

func decrBy(db DB, args [][]byte) (Value, error) {
	n, ok := parseInt(args[2])
	if !ok {
		return notInteger, nil
	}
	if n == math.MinInt64 {
		return Error("ERR decrement would overflow"), nil
	}
	return add(db, args[1], -n)
}

// add adds delta to the integer in key. A missing key counts as 0.
func add(db DB, key []byte, delta int64) (Value, error) {
	value, found, err := db.String(key)
	if err != nil {
		return Null, err
	}
	var old int64
	if found {
		var ok bool
		if old, ok = parseInt(value); !ok {
			return notInteger, nil
		}
	}
	sum := old + delta
	if (sum < old) != (delta < 0) {
		return Error("ERR increment or decrement would overflow"), nil
	}
	return Int(sum), db.SetString(key, strconv.AppendInt(nil, sum, 10), KeepTTL)
}
