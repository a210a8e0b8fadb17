# SPDX-License-Identifier: GPL-2.0-or-later
"""Chromium, and the actions of an administrator in Cockpit."""

from __future__ import annotations

import os
import shutil

from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By

from twonode import evidence
from waiting import wait_for

FLAGS = ("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--no-proxy-server",
         "--disable-background-networking", "--disable-component-update", "--disable-sync",
         "--disable-dev-shm-usage", "--hide-scrollbars")

SCREENSHOTS = evidence.PLACE / "cockpit"
"""docs/cockpit.png is standby-off.png from here, reduced to 256 colours."""


class Browser:
    """A Chromium with an empty profile, in the network of the calling thread."""

    def __init__(self):
        options = webdriver.ChromeOptions()
        for flag in FLAGS:
            options.add_argument(flag)
        if os.geteuid() == 0:
            options.add_argument("--no-sandbox")
        options.accept_insecure_certs = True        # Cockpit signs its own certificate
        options.ignore_local_proxy_environment_variables()
        self.driver = webdriver.Chrome(service=Service(shutil.which("chromedriver")),
                                       options=options)
        self.resize(1360, 940)

    def resize(self, width, height):
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", {
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": False})

    def set_system_theme(self, theme):
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {
            "features": [{"name": "prefers-color-scheme", "value": theme}]})

    def element(self, xpath):
        """Return an element as soon as it is visible."""
        return wait_for(xpath, lambda: [element for element in self.driver.find_elements(
            By.XPATH, xpath) if element.is_displayed()])[0]

    def log_in(self, address, user, password):
        self.driver.get(f"https://{address}:9090/mailha")
        self.element("//input[@id='login-user-input']").send_keys(user)
        self.element("//input[@id='login-password-input']").send_keys(password + "\n")

    def enter_page(self):
        """Switch to the frame in which Cockpit shows the page."""
        self.driver.switch_to.default_content()
        self.driver.switch_to.frame(self.element("//iframe[contains(@name, '/mailha')]"))

    def turn_on_administrative_access(self, password):
        self.driver.switch_to.default_content()
        self.element("//button[contains(., 'Limited access')]").click()
        self.element("//*[@role='dialog']//input[@type='password']").send_keys(password)
        self.element("//button[.='Authenticate']").click()
        self.element("//button[contains(., 'Administrative access')]")
        self.enter_page()

    def choose_theme(self, name):
        """Use the switch in Cockpit's session menu: Light, Dark or Default."""
        self.driver.switch_to.default_content()
        self.element("//button[contains(., 'Session')]").click()
        self.element(f"//button[.='{name}']").click()
        self.enter_page()

    def evaluate(self, expression, *arguments):
        return self.driver.execute_script(f"return {expression}", *arguments)

    def texts(self, selector):
        """Return the visible text of each element that matches, on one line."""
        return [" ".join(text.split()) for text in self.evaluate(
            "[...document.querySelectorAll(arguments[0])].filter(node => node.checkVisibility())"
            ".map(node => node.innerText)", selector)]

    def wait_for_text(self, selector, text):
        try:
            wait_for(f"'{text}' in {selector}",
                     lambda: any(text in shown for shown in self.texts(selector)))
        except AssertionError as error:
            raise AssertionError(f"{error}; the page shows {self.texts('body')}") from None

    def clipboard(self):
        self.driver.execute_cdp_cmd("Browser.grantPermissions", {
            "permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]})
        return self.evaluate("navigator.clipboard.readText()")

    def screenshot(self, name):
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        self.driver.save_screenshot(str(SCREENSHOTS / f"{name}.png"))

    def errors(self):
        """Return the errors that the browser has logged for the page, such as CSP violations."""
        return [entry["message"] for entry in self.driver.get_log("browser")
                if entry["level"] == "SEVERE" and "/mailha/" in entry["message"]]
