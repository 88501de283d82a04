package clientcmd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// batchBytesTarget is where a batch of lines is closed: well below what a server takes.
const batchBytesTarget = 1 << 20

type line struct {
	number int
	key    string
	body   []byte
	// messageKey is set with --message-key-field.
	messageKey string
}

// sentLines is what `tercet send --jsonl` says at the end.
type sentLines struct {
	// Lines are those read, without empty ones. Each was sent, refused for good, or given up on.
	Lines   int `json:"lines"`
	Sent    int `json:"sent"`
	Refused int `json:"refused"`
	Unsent  int `json:"unsent"`
	// FirstUnsent is the first line given up on, 0 for none.
	FirstUnsent int `json:"firstUnsent,omitempty"`
	// Repeated counts messages that were sent again because it was not known whether they had been stored. Their
	// idempotency keys see to it that they are stored once.
	Repeated int `json:"repeated"`
	// Deferred counts the sent messages that a neighbouring region has stored.
	Deferred int `json:"deferred,omitempty"`
	// Duplicates counts the sent messages whose keys, from --run or --key-field, an earlier message has.
	Duplicates int `json:"duplicates,omitempty"`
	// Run is what the keys of the lines begin with, empty if a field of theirs is the key.
	Run string `json:"run,omitempty"`
	// Zones is the least number of zones that held a message when it was acknowledged.
	Zones   int     `json:"zones"`
	Seconds float64 `json:"seconds"`
}

func (s *sentLines) text() string {
	text := fmt.Sprintf("%d of %d messages sent in %.1f s", s.Sent, s.Lines, s.Seconds)
	if s.Sent > 0 {
		text += fmt.Sprintf(", each on %d zones or more", s.Zones)
	}
	if s.Deferred > 0 {
		text += fmt.Sprintf("; %d deferred in a neighbouring region", s.Deferred)
	}
	if s.Duplicates > 0 {
		text += fmt.Sprintf("; duplicates of earlier messages, and not delivered again: %d", s.Duplicates)
	}
	if s.Repeated > 0 {
		text += fmt.Sprintf("; %d of them more than once, and stored once", s.Repeated)
	}
	return text
}

type lineSender struct {
	app        *app
	client     *api.Client
	topic      string
	form       api.Message
	durability api.Durability
	// run begins the keys of the lines, unless keyField names the field that holds them.
	run, keyField string
	// messageKeyField names the field that holds each line's message key.
	messageKeyField string
	// patience is how long what was refused for the moment is tried again.
	patience time.Duration
	// stop ends the reading after a batch was given up on: what follows would only wait as long.
	stop context.CancelFunc

	mu      sync.Mutex
	sum     sentLines
	failure error // the first
	warned  sync.Once
}

func (a *app) sendLines(ctx context.Context, cl *api.Client, topic string, o *sendOptions) error {
	form, durability, err := o.message()
	if err != nil {
		return err
	}
	form.ContentType = cmp.Or(form.ContentType, "application/json")
	start := time.Now()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	s := &lineSender{app: a, client: cl, topic: topic, form: form, durability: durability, run: o.run, keyField: o.keyField, messageKeyField: o.messageKeyField, patience: o.Timeout, stop: stop}
	if s.run == "" && s.keyField == "" {
		s.run, s.form.Fresh = cellhttp.GenerateKey(), true
	}
	s.sum.Run = s.run

	lines, batches := make(chan line, 4*o.batch), make(chan []line)
	readErr := make(chan error, 1)
	go func() {
		readErr <- s.read(ctx, a.In, lines)
		close(lines)
	}()
	go func() {
		group(ctx, lines, batches, o.batch)
		close(batches)
	}()
	endProgress := s.progress(start)
	var senders sync.WaitGroup
	for range o.inflight {
		senders.Go(func() {
			for batch := range batches {
				s.send(ctx, batch)
			}
		})
	}
	senders.Wait()
	endProgress()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.sum.Unsent = s.sum.Lines - s.sum.Sent - s.sum.Refused
	s.sum.Seconds = time.Since(start).Seconds()
	if err := a.Printf(s.sum, "%s\n", s.sum.text()); err != nil {
		return err
	}
	if err := cmp.Or(s.failure, context.Cause(ctx)); err != nil {
		what, again := "part of the input was not sent", ""
		if s.sum.FirstUnsent > 0 {
			what = fmt.Sprintf("%d lines were not sent, line %d the first of them", s.sum.Unsent, s.sum.FirstUnsent)
		}
		if s.run != "" {
			again = " with --run " + shell.Word(s.run)
		}
		a.Note("%s; send the same input again%s: lines already stored are not duplicated", what, again)
		return err
	}
	if err := <-readErr; err != nil {
		if s.sum.Sent > 0 && s.run != "" {
			a.Note("send the corrected input with --run %s: lines that keep their number and text are not stored twice", shell.Word(s.run))
		}
		return err
	}
	if s.sum.Refused > 0 {
		return fmt.Errorf("%d of %d lines were refused", s.sum.Refused, s.sum.Lines)
	}
	return nil
}

// read cuts the input into lines. It returns when the input or the context ends; a read that waits for input at
// that moment ends with the process.
func (s *lineSender) read(ctx context.Context, in io.Reader, lines chan<- line) error {
	r := bufio.NewReaderSize(userfile.NewReader(in), 256<<10)
	first := true
	for number := 1; ; number++ {
		body, tooLong, err := readLine(r, limits.MessageBytesMax)
		if err != nil && !errors.Is(err, io.EOF) {
			return fmt.Errorf("line %d: %w", number, err)
		}
		// Files that were joined with cat have a byte order mark at the start of each.
		body = bytes.TrimSpace(bytes.TrimPrefix(body, []byte(userfile.BOM)))
		if len(body) > 0 || tooLong {
			s.mu.Lock()
			s.sum.Lines++
			s.mu.Unlock()
			key, problem := s.check(number, body, tooLong)
			var messageKey string
			if problem == nil && s.messageKeyField != "" {
				messageKey, problem = fieldText(body, s.messageKeyField, "--message-key-field")
				if problem == nil {
					problem = validHeaderKey("a message key", messageKey)
				}
			}
			switch {
			case problem == nil:
				select {
				case lines <- line{number, key, body, messageKey}:
				case <-ctx.Done():
					return nil
				}
			case opensDocument(body, first):
				// Some of its lines may be valid JSON by themselves, and none of them is meant as a message.
				s.refuse(number, "a JSON document of several lines; jq -c . makes one line of it, jq -c '.[]' a line of each of its elements")
				return fmt.Errorf("stopped at line %d: --jsonl takes one JSON value per line", number)
			default:
				s.refuse(number, problem.Error())
			}
			first = false
		}
		if err != nil {
			return nil
		}
	}
}

// check returns the idempotency key of a line, or why the line is no message.
func (s *lineSender) check(number int, body []byte, tooLong bool) (key string, err error) {
	switch {
	case tooLong:
		return "", fmt.Errorf("longer than %d bytes", limits.MessageBytesMax)
	case !utf8.Valid(body):
		return "", userfile.ErrNotUTF8
	case !json.Valid(body):
		if bytes.Contains(body, []byte("\r")) {
			return "", errors.New("not JSON: it contains a carriage return; lines must end with LF or CRLF")
		}
		_, err := userfile.JSONSyntax(body)
		return "", fmt.Errorf("not JSON: %w", err)
	case s.keyField != "":
		return fieldKey(body, s.keyField)
	}
	// The text belongs to it: a query may give its rows in another order the next time, and none is to be taken for another.
	sum := sha256.Sum256(body)
	return s.run + "-" + strconv.Itoa(number) + "-" + base64.RawURLEncoding.EncodeToString(sum[:8]), nil
}

// opensDocument reports whether a line begins a JSON value that goes on in the next lines. After the first line it takes an
// opening bracket at the end to tell that from a record that was cut off.
func opensDocument(body []byte, first bool) bool {
	if !errors.Is(json.NewDecoder(bytes.NewReader(body)).Decode(new(json.RawMessage)), io.ErrUnexpectedEOF) {
		return false
	}
	last := body[len(body)-1]
	return last == '[' || last == '{' || first && (body[0] == '[' || last == ',')
}

// fieldKey returns a field of a JSON object as an idempotency key.
func fieldKey(body []byte, field string) (string, error) {
	key, err := fieldText(body, field, "--key-field")
	if err != nil {
		return "", err
	}
	return key, validKey(key)
}

// fieldText returns the string or number in the field of a JSON object that a flag names.
func fieldText(body []byte, field, flag string) (key string, err error) {
	var fields map[string]json.RawMessage
	if json.Unmarshal(body, &fields) != nil {
		return "", fmt.Errorf("not a JSON object, which %s needs", flag)
	}
	switch raw, ok := fields[field]; {
	case !ok:
		if similar := userfile.Similar(field, slices.Sorted(maps.Keys(fields))); similar != "" {
			return "", fmt.Errorf("it has no field %q (there is %q)", field, similar)
		}
		return "", fmt.Errorf("it has no field %q", field)
	case string(raw) == "null":
		return "", fmt.Errorf("the key field %q is null", field)
	case raw[0] == '-' || raw[0] >= '0' && raw[0] <= '9':
		key = string(raw)
	case json.Unmarshal(raw, &key) != nil:
		return "", fmt.Errorf("the key field %q must be a string or a number", field)
	case key == "":
		return "", fmt.Errorf("the key field %q is empty", field)
	case strings.ContainsRune(key, utf8.RuneError):
		return "", fmt.Errorf("the key field %q contains U+FFFD or an unpaired surrogate, so different keys could become equal", field)
	}
	return key, nil
}

// validKey checks an idempotency key, which travels in a header.
func validKey(key string) error { return validHeaderKey("an idempotency key", key) }

// validHeaderKey checks an idempotency key or a message key, which have the same limit. what names it.
func validHeaderKey(what, key string) error {
	if key == "" || len(key) > limits.IdempotencyKeyBytesMax {
		return fmt.Errorf("%s has 1 to %d bytes", what, limits.IdempotencyKeyBytesMax)
	}
	if control(key) {
		return fmt.Errorf("%s must not contain control characters", what)
	}
	if key != strings.Trim(key, " ") {
		return fmt.Errorf("%s must not begin or end with a space: HTTP headers drop it", what)
	}
	return nil
}

// control reports whether a text holds what a header cannot.
func control(text string) bool {
	return strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r == 0x7f })
}

// readLine returns the next line in memory of its own. What a line has beyond the limit is read and dropped.
func readLine(r *bufio.Reader, limit int) (body []byte, tooLong bool, err error) {
	for {
		part, err := r.ReadSlice('\n')
		if len(body)+len(part) > limit+2 { // the line feed does not count, nor a carriage return
			tooLong = true
			body = nil
		}
		if !tooLong {
			body = append(body, part...)
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return body, tooLong, err
		}
	}
}

func (s *lineSender) refuse(number int, why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sum.Refused++
	s.app.Note("line %d was skipped: %s", number, why)
}

// group collects lines into batches. A batch is offered to the senders from its first line on and grows until one
// takes it: batches are as large as the input is fast, and no line waits for others.
func group(ctx context.Context, lines <-chan line, batches chan<- []line, count int) {
	var batch []line
	size := 0
	for {
		in, out := lines, batches
		if len(batch) == 0 {
			out = nil
		}
		if len(batch) >= count || size >= batchBytesTarget {
			in = nil
		} else {
			// What is there already comes along.
			select {
			case l, ok := <-in:
				if ok {
					batch = append(batch, l)
					size += len(l.body)
					continue
				}
				if len(batch) > 0 {
					select {
					case batches <- batch:
					case <-ctx.Done():
					}
				}
				return
			default:
			}
		}
		select {
		case l, ok := <-in:
			if ok { // else the branch above ends it
				batch = append(batch, l)
				size += len(l.body)
			}
		case out <- batch:
			batch, size = nil, 0
		case <-ctx.Done():
			return
		}
	}
}

// linesAgainAfter is how long lines wait that have to be sent again while the others of their batch are stored.
const linesAgainAfter = 200 * time.Millisecond

// send sends one batch. The client tries again what was refused for the moment, and, since each line has a key, what
// is not known to have been stored. Lines of which only that is true while others of the batch are stored are sent again here.
func (s *lineSender) send(ctx context.Context, batch []line) {
	for begun, form := time.Now(), s.form; len(batch) > 0; form.Fresh = false {
		messages := make([]api.Message, len(batch))
		for i, l := range batch {
			messages[i] = withKey(form, l.messageKey)
			messages[i].Key, messages[i].Body = l.key, l.body
		}
		results, stored, err := s.client.SendBatch(ctx, s.topic, messages, s.durability)
		if err != nil {
			s.giveUp(ctx, batch, err)
			return
		}
		again, err := s.tally(batch, results, stored)
		if len(again) < len(batch) {
			begun = time.Now()
		}
		if len(again) > 0 && (time.Since(begun)+linesAgainAfter > s.patience || !syncutil.Sleep(ctx, linesAgainAfter)) {
			s.giveUp(ctx, again, err)
			return
		}
		batch = again
	}
}

// tally takes note of the results of a batch. It returns the lines that are to be sent again, and why.
func (s *lineSender) tally(batch []line, results []api.SentMessage, stored api.Stored) (again []line, why error) {
	if stored.Warning != "" {
		s.warned.Do(func() { s.app.Note("warning for the batch at line %d: %s", batch[0].number, stored.Warning) })
	}
	refused := map[int]string{}
	unknown, deferred, duplicates := 0, 0, 0
	for i, r := range results {
		switch {
		case r.Err == nil && r.ID == "":
			deferred++
		case r.Duplicate && !s.form.Fresh:
			duplicates++
		case r.Err == nil:
		case r.Again():
			again, why = append(again, batch[i]), r.Err
			if r.Err.Outcome == errs.Unknown {
				unknown++
			}
		default:
			refused[batch[i].number] = r.Err.Error()
		}
	}
	s.mu.Lock()
	s.sum.Sent += len(results) - len(refused) - len(again)
	if stored.Zones > 0 && (s.sum.Zones == 0 || stored.Zones < s.sum.Zones) {
		s.sum.Zones = stored.Zones
	}
	if stored.Repeated {
		s.sum.Repeated += len(batch) - len(again)
	}
	s.sum.Repeated += unknown
	s.sum.Deferred += deferred
	s.sum.Duplicates += duplicates
	s.mu.Unlock()
	for number, why := range refused {
		s.refuse(number, why)
	}
	return again, why
}

func (s *lineSender) giveUp(ctx context.Context, batch []line, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Batches that end because another one was given up on have no reason of their own.
	if s.failure == nil && !errors.Is(context.Cause(ctx), cli.ErrInterrupted) {
		s.failure = err
	}
	if first := batch[0].number; s.sum.FirstUnsent == 0 || first < s.sum.FirstUnsent {
		s.sum.FirstUnsent = first
	}
	s.stop()
}

// progress shows on stderr how far it is: on a terminal in one line that is written over, else every few seconds.
func (s *lineSender) progress(start time.Time) (end func()) {
	every, format, last := 5*time.Second, "%d messages sent, %.0f a second\n", ""
	if cli.IsTerminal(s.app.Err) {
		every, format, last = 200*time.Millisecond, "\r%d messages sent, %.0f a second ", "\r\x1b[K"
	}
	ctx, cancel := context.WithCancel(context.Background())
	var showing sync.WaitGroup
	showing.Go(func() {
		for syncutil.Sleep(ctx, every) {
			s.mu.Lock()
			n := s.sum.Sent
			s.mu.Unlock()
			fmt.Fprintf(s.app.Err, format, n, float64(n)/time.Since(start).Seconds())
		}
		fmt.Fprint(s.app.Err, last)
	})
	return func() { cancel(); showing.Wait() }
}
