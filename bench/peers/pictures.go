package main

import (
	"errors"
	"fmt"
	"image/color"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/text"
	"gonum.org/v1/plot/vg"

	"tercet.dev/tercet/bench"
)

// The file names of the charts.
const (
	chartThroughput = "throughput"
	chartLatency    = "latency"
	chartNoWait     = "no-wait"
	chartKill       = "leader-kill"
)

// Okabe and Ito's colours, which colour-blind readers can tell apart.
var blue, skyBlue, orange = color.RGBA{0, 114, 178, 255}, color.RGBA{86, 180, 233, 255}, color.RGBA{230, 159, 0, 255}

// labelLine matches one line of a row's label, so that a long title leaves room for the bars.
var labelLine = regexp.MustCompile(`\S.{0,52}(?: |$)`)

// chart returns the name of the chart that shows the row.
func (w row) chart() string {
	switch {
	case w.latency:
		return chartLatency
	case w.noWait:
		return chartNoWait
	}
	return chartThroughput
}

// drawAll writes the charts for which there are measurements, and returns them as Markdown images by name.
func drawAll(r *results, dir string, png bool) (map[string]string, error) {
	plot.DefaultFont = font.Font{Typeface: "Liberation", Variant: "Sans"}
	plotter.DefaultFont = plot.DefaultFont
	charts := map[string]string{}
	save := func(name string, p *plot.Plot, height vg.Length) error {
		err := p.Save(20*vg.Centimeter, height, filepath.Join(dir, name+".svg"))
		if err == nil {
			charts[name] = fmt.Sprintf("![%s](%s.svg)", p.Title.Text, name)
		}
		if png {
			err = errors.Join(err, p.Save(20*vg.Centimeter, height, filepath.Join(dir, name+".png")))
		}
		return err
	}
	var failed error
	for name, title := range map[string]string{
		chartThroughput: "Messages per second (higher is better)", chartLatency: "Latency (lower is better)",
		chartNoWait: "Operations per second without WAIT (higher is better)",
	} {
		rows := slices.DeleteFunc(r.rows(comparisonSets...), func(w row) bool { return w.leader.n == 0 || w.chart() != name })
		if len(rows) == 0 {
			continue
		}
		p, err := bars(title, rows)
		if err == nil {
			err = save(name, p, vg.Points(float64(40+38*len(rows))))
		}
		failed = errors.Join(failed, err)
	}
	if r.Kill != nil && len(r.Kill.Timeline) > 1 {
		p, err := timeline(r.Kill)
		if err == nil {
			err = save(chartKill, p, 7*vg.Centimeter)
		}
		failed = errors.Join(failed, err)
	}
	return charts, failed
}

// bars draws a bar chart of Tercet's leader, its follower and the best other system for each row, with the first row on top.
func bars(title string, rows []row) (*plot.Plot, error) {
	p := plot.New()
	p.Title.Text, p.Title.Padding = title, vg.Points(8)
	slices.Reverse(rows)
	var titles []string
	var values [3]plotter.Values
	var labels [3]plotter.XYLabels
	for y, w := range rows {
		titles = append(titles, strings.Join(labelLine.FindAllString(w.title, -1), "\n"))
		best := append(w.peers, peerFigure{})[0]
		for i, bar := range []peerFigure{{spread: w.leader}, {spread: w.follower}, best} {
			values[i] = append(values[i], bar.median)
			if bar.n > 0 {
				labels[i].XYs = append(labels[i].XYs, plotter.XY{X: bar.median, Y: float64(y)})
				labels[i].Labels = append(labels[i].Labels, w.format(bar.median)+" "+bar.product)
			}
		}
	}
	for i, name := range []string{"Tercet, leader", "Tercet, follower", "best peer"} {
		const width = 10
		bar, err := plotter.NewBarChart(values[i], width-1)
		if err != nil {
			return nil, err
		}
		bar.Horizontal, bar.Offset, bar.Color, bar.LineStyle.Width = true, vg.Length(1-i)*width, []color.RGBA{blue, skyBlue, orange}[i], 0
		figures, err := plotter.NewLabels(labels[i])
		if err != nil {
			return nil, err
		}
		figures.Offset = vg.Point{X: 3, Y: bar.Offset}
		for j := range figures.TextStyle {
			figures.TextStyle[j].Font.Size, figures.TextStyle[j].YAlign = 8, text.YCenter
		}
		p.Add(bar, figures)
		p.Legend.Add(name, bar)
	}
	p.NominalY(titles...)
	p.HideX()
	p.X.Max *= 1.3 // room for the figures
	p.Legend.Top = true
	p.Y.Min, p.Y.Max, p.Legend.TextStyle.Font.Size = -0.5, float64(len(rows))-0.5, 9
	return p, nil
}

// timeline draws the acknowledged publishes around a kill of the leader.
func timeline(k *bench.DisruptReport) (*plot.Plot, error) {
	p := plot.New()
	p.Title.Text = fmt.Sprintf("The leader is killed at %.1f s", k.DisruptedAt.Seconds())
	p.X.Label.Text, p.Y.Label.Text = "seconds", "acknowledged per second"
	var points plotter.XYs
	for i, step := range k.Timeline[:len(k.Timeline)-1] { // the run ends during the last step
		points = append(points, plotter.XY{X: float64(i) * bench.TimelineEvery.Seconds(), Y: float64(step.Acknowledged) / bench.TimelineEvery.Seconds()})
	}
	line, err := plotter.NewLine(points)
	if err != nil {
		return nil, err
	}
	line.Color, line.Width, p.Y.Min = blue, 1.4, 0
	p.Add(line)
	return p, nil
}
