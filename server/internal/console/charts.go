package console

import (
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-analyze/charts/chartdraw"

	"tercet.dev/tercet/server"
)

type historyResponse struct {
	// From and To are the ends of the time axis in Unix ms.
	From   int64   `json:"from"`
	To     int64   `json:"to"`
	Points []point `json:"points"`
	// Charts has the keys rates, backlog and oldest, or commands. It is empty if no width was requested or there are fewer than two points.
	Charts map[string]chart `json:"charts"`
}

// chart is an SVG image without colours: the console's style sheet supplies them. Left and Right are the plot area's edges in pixels.
type chart struct {
	SVG   string `json:"svg"`
	Left  int    `json:"left"`
	Right int    `json:"right"`
}

const chartHeight = 150

func (c *Console) serveHistory(call *server.Call) (any, error) {
	return chartsOf(call, chartSpecs, func() ([]point, error) {
		return c.visiblePoints(call, seriesKey{call.Query().Get("topic"), call.Query().Get("group")})
	})
}

// chartsOf responds with the part of a time series that the request selects, and its charts.
func chartsOf(call *server.Call, specs []chartSpec, load func() ([]point, error)) (any, error) {
	q := params{Values: call.Query()}
	seconds := q.number("seconds", 0, 60, int(historySpan.Seconds()))
	width := q.number("width", 0, 120, 4000)
	zone := time.FixedZone("", 60*q.number("utcOffsetMinutes", 0, -24*60, 24*60))
	if q.err != nil {
		return nil, q.err
	}
	points, err := load()
	if err != nil {
		return nil, err
	}
	out := historyResponse{To: time.Now().UnixMilli(), Points: []point{}, Charts: map[string]chart{}}
	recorded := 0.0
	if len(points) > 0 {
		out.To = points[len(points)-1].At
		recorded = float64(out.To-points[0].At) / 1000
	}
	if seconds == 0 {
		seconds = int(roundUp(recorded, 300, 900, historySpan.Seconds()))
	}
	out.From = out.To - int64(seconds)*1000
	if first := slices.IndexFunc(points, func(p point) bool { return p.At >= out.From }); first >= 0 {
		out.Points = points[first:]
	}
	if width == 0 || len(out.Points) < 2 {
		return out, nil
	}
	for _, spec := range specs {
		if out.Charts[spec.name], err = spec.render(&out, width, zone); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// visiblePoints returns a chart's time series. If the token is restricted to some topics, the cluster's series sums only those.
func (c *Console) visiblePoints(call *server.Call, key seriesKey) ([]point, error) {
	p := call.Principal()
	if p.Allows(server.Observe, key.Topic) {
		return c.backfilled(c.history.points(key), backfill{subjectHistory, encodeKey(key)}), nil
	}
	if key.Topic != "" {
		return nil, call.Allows(server.Observe, key.Topic)
	}
	s, err := c.tracker.current()
	if err != nil {
		return nil, err
	}
	var keys []seriesKey
	for t := range s.visible(p) {
		keys = append(keys, seriesKey{Topic: t.name})
	}
	return c.history.points(keys...), nil
}

// backfillTTL is how long chart points fetched from another node are cached. They never change, so it only sets how soon unreachable nodes
// are retried.
const backfillTTL = time.Minute

// A backfill is the request for another node's points of a time series.
type backfill struct{ subject, question string }

// backfilled completes a chart's time series. In this node's first hour, the points from before its start come from another node.
func (c *Console) backfilled(points []point, from backfill) []point {
	if time.Since(c.started) > historySpan {
		return points
	}
	earlier, _ := c.backfills.get(from, func() ([]point, error) {
		var longest []point
		for _, r := range askMembers[[]point](c, from.subject, []byte(from.question)) {
			if r.err == nil && len(r.value) > 0 && (len(longest) == 0 || r.value[0].At < longest[0].At) {
				longest = r.value
			}
		}
		return longest, nil
	})
	if len(points) > 0 {
		if overlap := slices.IndexFunc(earlier, func(p point) bool { return p.At > points[0].At-sampleInterval.Milliseconds()/2 }); overlap >= 0 {
			earlier = earlier[:overlap]
		}
	}
	return slices.Concat(earlier, points)
}

// encodeKey encodes a series key as topic/group. Both names are escaped, so they may contain any bytes.
func encodeKey(key seriesKey) string { return escape(key.Topic) + "/" + escape(key.Group) }

func (c *Console) answerHistory(question []byte) ([]byte, error) {
	topic, group, _ := strings.Cut(string(question), "/")
	return json.Marshal(c.history.points(seriesKey{unescape(topic), unescape(group)}))
}

type chartLine struct {
	class string
	value func(*point) float64
}

type chartSpec struct {
	name  string
	lines []chartLine
	// axis returns a tick interval of at least atLeast, and a function that formats tick labels.
	axis func(atLeast float64) (step float64, label func(float64) string)
}

var chartSpecs = []chartSpec{
	{"rates", []chartLine{
		{"published", func(p *point) float64 { return p.PublishRate }},
		{"acked", func(p *point) float64 { return p.AckRate }},
	}, countAxis},
	{"backlog", []chartLine{{"backlog", func(p *point) float64 { return float64(p.Backlog) }}}, countAxis},
	{"oldest", []chartLine{{"oldest", func(p *point) float64 { return p.OldestSeconds }}}, durationAxis},
}

// valueSteps is the number of intervals on the value axis.
const valueSteps = 3

func (spec *chartSpec) render(h *historyResponse, width int, zone *time.Location) (chart, error) {
	// The chart library draws only elements that have a colour, so set a dummy one. The SVG gets a CSS class name in its place.
	ink := chartdraw.ColorBlack
	class := func(name string) chartdraw.Style {
		return chartdraw.Style{ClassName: name, StrokeColor: ink, StrokeWidth: 1, FontSize: 8.5}
	}
	var out chart
	graph := chartdraw.Chart{
		Width: width, Height: chartHeight,
		Background:     chartdraw.Style{ClassName: "blank", Padding: chartdraw.Box{Top: 8, Left: 1, Right: 1, Bottom: 2, IsSet: true}},
		Canvas:         chartdraw.Style{ClassName: "blank"},
		XAxis:          chartdraw.XAxis{Style: class("axis"), Ticks: timeTicks(h.From, h.To, width, zone), GridMajorStyle: chartdraw.Hidden(), GridMinorStyle: chartdraw.Hidden()},
		YAxis:          chartdraw.YAxis{Style: class("axis"), GridMajorStyle: chartdraw.Hidden(), GridMinorStyle: chartdraw.Hidden(), Zero: chartdraw.GridLine{Style: chartdraw.Hidden()}},
		YAxisSecondary: chartdraw.HideYAxis(),
		Elements: []chartdraw.Renderable{func(_ chartdraw.Renderer, plot chartdraw.Box, _ chartdraw.Style) {
			out.Left, out.Right = plot.Left, plot.Right
		}},
	}
	highest := 0.0
	for _, line := range spec.lines {
		s := chartdraw.ContinuousSeries{Style: class(line.class)}
		s.Style.FillColor = ink
		for i := range h.Points {
			s.XValues, s.YValues = append(s.XValues, float64(h.Points[i].At)), append(s.YValues, line.value(&h.Points[i]))
		}
		highest = max(highest, slices.Max(s.YValues))
		graph.Series = append(graph.Series, s)
	}
	step, label := spec.axis(max(highest/valueSteps, 1))
	for i := range valueSteps + 1 {
		v := float64(i) * step
		graph.YAxis.Ticks = append(graph.YAxis.Ticks, chartdraw.Tick{Value: v, Label: label(v)})
		// The library's own grid lines ignore the class name.
		grid := chartdraw.ContinuousSeries{Style: class("grid"), XValues: []float64{float64(h.From), float64(h.To)}, YValues: []float64{v, v}}
		graph.Series = slices.Insert(graph.Series, 0, chartdraw.Series(grid))
	}
	var svg strings.Builder
	err := graph.Render(chartdraw.SVG, &svg)
	out.SVG = svg.String()
	return out, err
}

// timeTicks labels whole minutes, at least 64 pixels apart. The unlabelled first and last tick set the range of the axis.
func timeTicks(from, to int64, width int, zone *time.Location) []chartdraw.Tick {
	span := float64(to - from)
	step := int64(roundUp(span/60_000*64/float64(width), 1, 2, 5, 10, 15, 30)) * 60_000
	margin := int64(span * 18 / float64(width)) // about half the width of a tick label, as a time span
	ticks := []chartdraw.Tick{{Value: float64(from)}}
	for at := (from+margin)/step*step + step; at < to; at += step {
		ticks = append(ticks, chartdraw.Tick{Value: float64(at), Label: time.UnixMilli(at).In(zone).Format("15:04")})
	}
	return append(ticks, chartdraw.Tick{Value: float64(to)})
}

// roundUp returns the first of the ascending steps that is at least v, or the last.
func roundUp(v float64, steps ...float64) float64 {
	i, _ := slices.BinarySearch(steps, v)
	return steps[min(i, len(steps)-1)]
}

func niceStep(atLeast float64) float64 {
	magnitude := math.Pow(10, math.Floor(math.Log10(max(atLeast, 1))))
	return magnitude * roundUp(atLeast/magnitude, 1, 2, 3, 4, 5, 8, 10)
}

func labelIn(unit float64, suffix string) func(float64) string {
	return func(v float64) string {
		if v == 0 {
			return "0"
		}
		return strconv.FormatFloat(v/unit, 'f', -1, 32) + suffix
	}
}

func countAxis(atLeast float64) (float64, func(float64) string) {
	step := niceStep(atLeast)
	switch top := step * valueSteps; {
	case top >= 1e9:
		return step, labelIn(1e9, "G")
	case top >= 1e6:
		return step, labelIn(1e6, "M")
	case top >= 1e3:
		return step, labelIn(1e3, "k")
	}
	return step, labelIn(1, "")
}

func durationAxis(atLeast float64) (float64, func(float64) string) {
	unit, suffix := 1.0, " s"
	switch {
	case atLeast > 20*3600:
		unit, suffix = 24*3600, " d"
	case atLeast > 40*60:
		unit, suffix = 3600, " h"
	case atLeast > 40:
		unit, suffix = 60, " min"
	}
	return unit * niceStep(atLeast/unit), labelIn(unit, suffix)
}
