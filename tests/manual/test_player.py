"""The player accepts only the differences that vary from run to run, and skips no snippet silently."""

import tempfile
import unittest
from pathlib import Path

import page
import play
from output import Examples

ROW = "2027-01-05 11:47:43  a6e7ac643e8dae82  101  192.168.1.101:5060  200  2.1 s  4.4"


class Output(unittest.TestCase):
    def test_times_ids_and_spacing_may_differ(self):
        examples = Examples()
        later = "2028-02-06 01:02:03 0123456789abcdef 101 192.168.1.101:5060 200 14 ms 3.9"
        self.assertTrue(examples.match([ROW], later))
        self.assertEqual(examples.substitute("explain a6e7ac643e8dae82"), "explain 0123456789abcdef")
        self.assertFalse(examples.match(["a6e7ac643e8dae82"], "fedcba9876543210"), "an example keeps its value")

    def test_numbers_addresses_and_statuses_may_not(self):
        for right, wrong in [(" 200 ", " 403 "), (" 101 ", " 102 "), (".101:", ".102:"), (":5060", ":5061")]:
            self.assertFalse(Examples().match([ROW], ROW.replace(right, wrong)), wrong)

    def test_a_count_with_a_decimal_point_may_not(self):
        self.assertFalse(Examples().match(["up 1.0"], "up 0.0"))

    def test_lines_are_left_out_only_where_the_page_says_so(self):
        self.assertFalse(Examples().match(["ok"], "warning\nok"))
        self.assertTrue(Examples().match(["...", "ok"], "warning\nok"))
        self.assertFalse(Examples().match(["...", "ok"], "warning"))


class Notation(unittest.TestCase):
    def test_a_snippet_without_its_file_is_an_error(self):
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder) / "page.md"
            path.write_text("```toml\n[[trunk]]\n```\n")
            self.assertRaises(page.BadPage, page.steps, path)

    def test_an_edit_needs_exactly_one_place(self):
        for lines in [[], ["a", "a"]]:
            self.assertRaises(play.Mismatch, play.replace_once, "", lines, ["a"], ["b"])
