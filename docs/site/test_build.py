"""The check of the site's links finds those that are broken."""

import tempfile
import unittest
from pathlib import Path

from build import check_links


class Links(unittest.TestCase):
    def problems_of(self, link):
        with tempfile.TemporaryDirectory() as folder:
            site = Path(folder, "site")
            (site / "docs").mkdir(parents=True)
            (site.parent / "outside.html").write_text("")
            (site / "troop.conf").write_text("")
            (site / "README.html").write_text('<h2 id="install">Install</h2>')
            (site / "docs/page.html").write_text(f'<a id="here" href="{link}">a link</a>')
            return check_links(site)

    def test_links_to_files_and_headings_of_the_site_pass(self):
        for link in ["../README.html#install", "../troop.conf", "#here", "https://example.com/gone"]:
            self.assertEqual(self.problems_of(link), [])

    def test_a_link_must_lead_to_a_file_of_the_site(self):
        for link in ["gone.html", "../README.md", "../docs", "../../outside.html"]:
            self.assertEqual(self.problems_of(link), [f"docs/page.html: {link} leads to no file of the site"])

    def test_a_link_must_lead_to_a_heading(self):
        for link in ["../README.html#gone", "#install"]:
            self.assertEqual(self.problems_of(link), [f"docs/page.html: {link} leads to no heading"])
